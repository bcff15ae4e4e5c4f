// Lists the producers and the consumer groups as the brokers see them, and controls the demo clients.
"use strict";

const ACKS = ["all", "1", "0"];
const LANES = 4;
// Kafka's names for these states do not fit into the grid. The list of clients has them.
const SHORT_STATES = { PreparingRebalance: "Rebalancing", CompletingRebalance: "Rebalancing" };

class Clients {
  /** The buttons call `act(verb, target)`; without `act` there are none. `redraw()` follows the choice of a group. */
  constructor(section, act, redraw) {
    Object.assign(this, { section, act, redraw });
    this.choices = []; // the groups that the user has selected, the latest last
    this.shown = new Map(); // the group that the grid has last shown for each topic
    this.producers = element("ul", { class: "producers" });
    this.groups = element("ul", { class: "groups" });
    this.empty = element("p", { class: "empty" }, "No client writes or reads.");
    const lists = element(
      "div",
      { class: "lists rows", tabindex: 0, role: "group", "aria-label": "Producers and consumer groups" },
      ...[this.producers, this.groups, this.empty],
    );
    const viewpoint = element("span", { class: "viewpoint" }, ", as the brokers see them");
    const title = element("h2", { id: "clients-title" }, element("span", {}, "Clients", viewpoint));
    section.append(element("div", { class: "heading" }, title, act && this.buildTraffic()), lists);
  }

  buildTraffic() {
    this.acks = element(
      "select",
      { "aria-label": "acks" },
      ...ACKS.map((acks) => element("option", { value: acks }, acks)),
    );
    this.start = button({ onclick: oncePerClick(() => this.act("traffic start", this.acks.value)) });
    this.add = button({ onclick: oncePerClick(() => this.act("traffic add", "")) }, "Add consumer");
    this.stop = button({ onclick: oncePerClick(() => this.act("traffic stop", "")) }, "Stop traffic");
    const acks = element("label", {}, "acks ", this.acks);
    return element("span", { class: "traffic" }, acks, this.start, this.add, this.stop);
  }

  /** Return a function that names the group for a topic's rows, or returns undefined if no group reads the topic.
   *
   * That is the user's latest choice. Otherwise a group with a silent member comes first, because the headline is
   * about it, and then one with members. Among equals, the rows keep their group. */
  groupChooser(values) {
    const topicsOf = ({ topics, offsets }) => [...topics, ...Object.keys(offsets).map(topicOf)];
    const readers = clientsByTopic(values, "group ", topicsOf);
    return (topic) => {
      const names = readers.get(topic) ?? [];
      const withMembers = names.filter((name) => values[`group ${name}`].members.length);
      const withSilent = withMembers.filter((name) =>
        ownedBySilent(values[`group ${name}`]).some((partition) => topicOf(partition) === topic),
      );
      const best = [withSilent, withMembers].find((candidates) => candidates.length) ?? names;
      const kept = best.find((name) => name === this.shown.get(topic));
      this.shown.set(topic, this.choices.findLast((name) => names.includes(name)) ?? kept ?? best[0]);
      return this.shown.get(topic);
    };
  }

  /** Draw the clients. The buttons act on the `present` values. `waits` has a sentence for each producer. */
  draw(values, present, waits = {}) {
    const shown = new Set(this.shown.values());
    this.present = present;
    const [groups, demos] = [keysOf(values, "group "), keysOf(values, "demo ")];
    const isProducer = (name) => values[`demo ${name}`].acks !== null;
    const producers = [...new Set([...demos.filter(isProducer), ...keysOf(values, "producer ")])];
    this.section.hidden = !this.act && !producers.length && !groups.length;
    this.empty.hidden = producers.length + groups.length + demos.length > 0;
    this.section.classList.toggle("unused", !this.empty.hidden);
    if (this.act) this.drawTraffic(valuesOf(present, "demo "));
    fill(this.producers, producers, (row, name) => this.drawProducer(row, name, values, waits));
    const rows = new Map(); // by the key of each row: the function that draws it
    const outsiders = new Set(demos.filter((name) => !isProducer(name))); // the demo consumers that are in no group
    for (const name of groups) {
      const { members } = values[`group ${name}`];
      rows.set(`group ${name}`, (row) => this.drawGroup(row, name, values, shown.has(name)));
      for (const member of members.toSorted((a, b) => naturally(a.letter, b.letter))) {
        rows.set(`member ${name} ${member.member_id}`, (row) => this.drawMember(row, member, members, values));
        outsiders.delete(member.client_id);
      }
    }
    for (const name of outsiders) rows.set(`demo ${name}`, (row) => this.drawClient(row, name, [], values));
    fill(this.groups, [...rows.keys()], (row, key) => rows.get(key)(row));
  }

  /** Draw the buttons of the demo clients. They are hidden if there is no topic `demo` to write to. */
  drawTraffic(demos) {
    const [isRunning, acks] = [demos.length > 0, demos.find((demo) => demo.acks !== null)?.acks];
    if (hasChanged(this.acks, acks) && acks) this.acks.value = acks; // until the user chooses for the next producer
    if (!isRunning && document.activeElement === this.stop) this.start.focus();
    this.start.parentNode.hidden = !isRunning && !canStartTraffic(this.present);
    setText(this.start, isRunning ? "Restart producer" : "Start traffic");
    this.start.classList.toggle("main", !isRunning);
    this.add.hidden = this.stop.hidden = !isRunning;
  }

  /** Draw a producer's setting, rate, longest wait and errors. A demo producer may not have been sampled yet. */
  drawProducer(row, name, values, waits) {
    const { records_per_s: rate = null, errors = {} } = values[`producer ${name}`] ?? {};
    const acks = values[`demo ${name}`]?.acks ?? values[`producer ${name}`].acks;
    const facts = [acks && `acks=${acks}`, rate !== null && `${Math.round(rate)} records/s`];
    this.drawClient(row, name, facts, values);
    if (!row.wait) {
      row.wait = element("p", { class: "waits" });
      row.errors = element("p", { class: "errors" });
      row.append(row.wait, row.errors);
    }
    const sentence = Object.hasOwn(waits, name) ? waits[name] : "";
    setText(row.wait, sentence);
    if (row.wait.title !== sentence) row.wait.title = sentence; // a low window shows only its first lines
    const counts = Object.entries(errors).map(([error, count]) => `${count} × ${error}`);
    setText(row.errors, counts.length ? `errors in total: ${counts.join(", ")}` : "");
  }

  /** Draw a group's row, whose button chooses it for the grid. Its lag is shown only if all partitions have one. */
  drawGroup(row, name, values, isChosen) {
    const group = values[`group ${name}`];
    const choose = () => {
      this.choices = [...this.choices.filter((other) => other !== name), name];
      this.redraw();
    };
    if (!row.facts) row.append(button({ class: "name", onclick: choose }, name), (row.facts = element("span")));
    row.firstChild.setAttribute("aria-pressed", isChosen);
    const lags = Object.keys(group.offsets).map((partition) => lagOf(group, partition, values));
    const lag = lags.length && !lags.includes(undefined) && `lag ${sum(lags)}`;
    setText(row.facts, [group.protocol, stateOfGroup(group, values), lag].filter(Boolean).join(", "));
  }

  /** Draw a member of a group. If its client id is not unique, the end of its member id tells it apart. */
  drawMember(row, member, members, values) {
    const isAmbiguous = members.filter((other) => other.client_id === member.client_id).length > 1;
    const id = isAmbiguous && `…${member.member_id.slice(-6)}`;
    const facts = [id, member.state === "silent" && "silent", plural(member.partitions.length, "partition")];
    if (!row.firstChild) row.append(element("span"));
    drawLetter(row.firstChild, member);
    this.drawClient(row, member.client_id, facts, values);
  }

  /** Draw a client's name and some `facts`. A demo client also has its state and its buttons. */
  drawClient(row, name, facts, values) {
    const [shown, state] = [values, this.present].map((one) => one[`demo ${name}`]?.state);
    if (!row.facts) {
      [row.facts, row.buttons] = [element("span"), element("span", { class: "signals" })];
      row.append(element("b", { class: "name" }, name), row.facts, row.buttons);
    }
    setText(row.facts, [shown !== "live" && shown, ...facts].filter(Boolean).join(", "));
    if (!this.act) return;
    row.dataset.state = state;
    const verbs = ["live", "paused"].includes(state) ? signalsFor(state) : [];
    drawButtons(row.buttons, name, verbs, (verb) => this.act(`traffic ${verb}`, name));
  }
}

const canStartTraffic = (values) => "partition demo/0" in values;

/** Return how many readable records of a partition a group has not committed, or undefined if that is unknown.
 * An offset beyond the end gives no lag: the log has lost records, or its sample is the older one. */
function lagOf(group, name, values) {
  const highWatermark = values[`partition ${name}`] && logsOf(name, values).highWatermark;
  const offset = group.offsets[name];
  return offset <= highWatermark ? highWatermark - offset : undefined;
}

/** Return the names of the producers or of the groups of each topic. `topicsOf(value)` lists the topics of one. */
function clientsByTopic(values, prefix, topicsOf) {
  const clients = new Map();
  for (const name of keysOf(values, prefix))
    for (const topic of new Set(topicsOf(values[prefix + name])))
      clients.set(topic, [...(clients.get(topic) ?? []), name]);
  return clients;
}

/** Return the longest silence that has not ended, in ms, of each partition that has one. */
const ongoingGaps = (producers) =>
  new Map(producers.flatMap((one) => Object.entries(one.ongoing_gaps)).sort(([, a], [, b]) => a - b));

/** The name and the state of a group, above its column in the grid. */
class GroupLabel {
  constructor() {
    this.parts = [element("b", { class: "name" }), element("span", { class: "state" })];
  }

  /** Draw the group `name`, or nothing if that is undefined. */
  draw(name, values) {
    const [label, state] = this.parts;
    setText(label, name ?? "");
    label.title = name ?? "";
    const text = name === undefined ? "" : stateOfGroup(values[`group ${name}`], values);
    setText(state, SHORT_STATES[text] ?? text);
    state.classList.toggle("unstable", state.textContent !== "Stable");
  }
}

/** Return the partitions of a group's members that are silent, dead or paused. */
const ownedBySilent = (group) => group.members.flatMap((member) => (member.state === "live" ? [] : member.partitions));

/** Return a group's state. Its last sample is outdated if its coordinator does not serve. */
const stateOfGroup = (group, values) =>
  values.coordinators?.includes(group.coordinator) ? group.state : "no coordinator";

/** Draw a member's letter. In the grid, each letter keeps to one of the `LANES`. */
function drawLetter(node, { letter, state }) {
  node.style.setProperty("--lane", (letter.charCodeAt(letter.length - 1) - "A".charCodeAt(0)) % LANES);
  node.className = state === "live" ? "letter" : "letter silent";
  setText(node, letter);
}
