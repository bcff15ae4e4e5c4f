// Draws the cluster as a table with a column for each broker and a row for each partition (`rows.js`).
//
// The ring around a broker's id shows its session: full while heartbeats arrive, and draining when they stop.
// A crown marks the controller. The last column belongs to the selected consumer group.
"use strict";

const CROWN = "M20 8L18 -6l8 6l6 -9l6 9l8 -6l-2 14z";
const RING = 2 * Math.PI * 27;
const ROWS_MAX = 6; // a longer table has lower rows, and scrolls
const LEGEND = {
  "token leader": "leader",
  "log behind": "not in sync",
  watermark: "high watermark (HW)",
  uncommitted: "not readable yet",
  consumed: "committed offset",
};
const COUNTS = {
  OfflinePartitionsCount: "offline",
  UnderMinIsrPartitionCount: "below min ISR",
  UnderReplicatedPartitions: "under-replicated",
  ReassigningPartitions: "moving",
};
const STATES = { live: "live", starting: "starts", paused: "hangs", stale: "leads?", fenced: "fenced", dead: "dead" };

class Brokers {
  /** The buttons call `act(verb, target)`; without `act` there are none. A partition's name calls `select(name)`. */
  constructor(section, act, select) {
    this.act = act;
    this.select = select;
    this.table = element("table", { class: "partitions" });
    this.buttons = element("div", { class: "buttons", hidden: !act });
    this.counts = element("p", { class: "counts" });
    this.legend = Object.entries(LEGEND).map(([kind, text]) => element("span", {}, element("i", { class: kind }), text));
    // Of a thousand partitions, only the logs on the screen are drawn.
    this.observer = new IntersectionObserver((entries) => {
      for (const { target, isIntersecting } of entries) target.row.isVisible = isIntersecting;
      this.drawLogs(this.values, this.group);
    });
    section.append(
      element(
        "h2",
        { id: "brokers-title" },
        element("span", {}, "Partitions by broker"),
        element("span", { class: "legend", "aria-hidden": "true" }, ...this.legend),
      ),
      element(
        "div",
        { class: "scroll", tabindex: 0, role: "group", "aria-label": "Partitions by broker" },
        this.table,
        this.buttons,
      ),
      this.counts,
    );
    this.rowsMax = Infinity;
    if (act) section.append(this.buildMore());
  }

  /** Build the dialog for the less common faults. A <select> would inject each fault that an arrow key passes. */
  buildMore() {
    // Focus the title first, so that a repeated key press does not inject a fault.
    this.moreTitle = element("h2", { id: "more-title", tabindex: -1, autofocus: true });
    this.choices = element("div", { class: "choices" });
    const close = element("form", { method: "dialog" }, element("button", { class: "main" }, "Close"));
    this.more = element("dialog", { "aria-labelledby": "more-title" }, this.moreTitle, this.choices, close);
    return this.more;
  }

  openMore(id) {
    const choose = (verb) => {
      this.more.close();
      this.act(verb, id);
    };
    this.choices.replaceChildren(
      ...Object.entries(this.kinds).map(([verb, [name, effect]]) =>
        button({ onclick: () => choose(verb) }, name, element("span", {}, effect)),
      ),
    );
    setText(this.moreTitle, `Broker ${id}`);
    this.more.showModal();
  }

  /** Draw the state at `nowMs` on the events' clock, with the consumer `group` and the `selected` partition, by name.
   * If not all partitions fit, show those in `first` at the top. */
  draw(values, nowMs, { group, selected, first = new Set() }) {
    this.kinds = values.fault_kinds ?? this.kinds; // a replay's values do not include them
    const brokers = keysOf(values, "broker ").map(Number);
    const all = keysOf(values, "partition ");
    const isLong = all.length > Math.min(ROWS_MAX, this.rowsMax);
    this.table.parentNode.classList.toggle("long", isLong);
    if (isLong) all.sort((a, b) => first.has(b) - first.has(a));
    const partitions = all.slice(0, this.rowsMax);
    const shapeNow = JSON.stringify([brokers, partitions, all.length, group !== undefined]);
    if (shapeNow !== this.shape) this.build(brokers, partitions, all.length, group !== undefined);
    this.shape = shapeNow;
    for (const id of brokers) this.drawBroker(id, values);
    for (const row of this.rows) row.drawRoles(values, first.has(row.name), row.name === selected);
    this.links.replaceChildren(...linksOf(values, brokers));
    this.drawCounts(all, values);
    this.drawLogs(values, group);
    this.tick(nowMs);
  }

  /** Draw what changes with each record: the logs and the consumer group. */
  drawLogs(values, name) {
    [this.values, this.group] = [values, name];
    const group = values[`group ${name}`];
    const rows = this.rows.filter((row) => row.isVisible && `partition ${row.name}` in values);
    for (const row of rows) row.drawLogs(values, group);
    this.legend.at(-1).hidden = !group;
    setText(this.groupName, name ?? "");
    setText(this.groupState, group ? stateOfGroup(group, values) : "");
    this.groupState.classList.toggle("unstable", this.groupState.textContent !== "Stable");
  }

  /** Count the partitions that have each problem, under the name of Kafka's metric. */
  drawCounts(partitions, values) {
    const names = partitions.flatMap((name) => values[`problems ${name}`]?.counts ?? []);
    const counts = Object.entries(COUNTS).map(([metric, text]) => {
      const count = names.filter((name) => name === metric).length;
      return count && element("span", {}, element("b", {}, `${count} ${text}`), " ", element("code", {}, metric));
    });
    this.counts.replaceChildren(...counts.filter(Boolean));
  }

  build(brokers, partitions, count, hasGroup) {
    this.heads = new Map(brokers.map((id) => [id, this.buildHead(id)]));
    this.rows = partitions.map((name) => new PartitionRow(name, brokers, hasGroup, this.select));
    this.observer.disconnect();
    this.rows.forEach((row, number) => {
      row.isVisible = number < ROWS_MAX;
      if (number >= ROWS_MAX) this.observer.observe(row.line);
    });
    [this.groupName, this.groupState] = [element("b", { class: "name" }), element("span", { class: "state" })];
    this.links = element("div", { class: "links" });
    const heads = [...this.heads.values()];
    const corner = count > partitions.length ? `${partitions.length} of ${count} partitions` : "";
    const columns = element("small", {}, element("span", {}, "owner"), element("span", {}, "lag"));
    const group = hasGroup && element("th", { scope: "col", class: "consumer" }, this.groupName, this.groupState, columns);
    const { classList, style } = this.table.parentNode;
    classList.toggle("many", brokers.length > 5);
    classList.toggle("with-group", hasGroup);
    document.body.classList.toggle("many-brokers", brokers.length > 5);
    style.setProperty("--brokers", brokers.length);
    const names = element("td", {}, corner, this.links);
    this.table.replaceChildren(
      element("thead", {}, element("tr", {}, names, ...heads.map((part) => part.head), group)),
      element("tbody", {}, ...this.rows.map((row) => row.line)),
    );
    if (this.act) this.buttons.replaceChildren(...heads.map((part) => part.buttons));
  }

  buildHead(id) {
    const circle = (name) => shape("circle", { class: name, cx: 32, cy: 32, r: 27 });
    const left = circle("left");
    const crown = shape("path", { class: "crown", d: CROWN });
    const ring = shape("svg", { viewBox: "0 0 64 64", "aria-hidden": "true" }, circle("whole"), left, crown);
    const state = element("span", { class: "state" });
    const number = element("b", {}, element("small", {}, "broker "), `${id}`);
    const epoch = element("span", { class: "epoch" });
    const head = element("th", { scope: "col" }, element("span", { class: "broker" }, ring, number), state, epoch);
    return { left, state, epoch, head, buttons: element("div", { "data-broker": `Broker ${id}` }) };
  }

  drawBroker(id, values) {
    const part = this.heads.get(id);
    const broker = values[`broker ${id}`];
    const isController = values.controller?.broker === id;
    const [fault] = Object.values(broker.faults);
    part.session = broker.session;
    part.hasSession = `znode /workers/${id}` in values;
    part.head.className = broker.state;
    part.head.classList.toggle("controller", isController);
    setText(part.epoch, isController ? `epoch ${values.controller.epoch}` : "");
    part.head.classList.toggle("away", broker.away);
    part.head.classList.toggle("faulty", fault !== undefined);
    const role = isController && broker.state === "live" ? "controller" : STATES[broker.state];
    part.stateText = broker.state === "live" ? (fault ?? role) : role;
    if (this.act) this.drawButtons(part.buttons, id, broker, values.cluster?.state === "up");
  }

  drawButtons(buttons, id, broker, isUp) {
    const now = `${broker.state} ${isUp} ${Object.keys(broker.faults)}`;
    if (buttons.dataset.drawn === now) return;
    buttons.dataset.drawn = now;
    const choice = (verb, text, label = `${text} broker ${id}`, onclick = () => this.act(verb, id)) =>
      button({ class: verb, disabled: !isUp, "aria-label": label, onclick }, text);
    const hadFocus = buttons.contains(document.activeElement);
    const more = choice("more", "More", `More for broker ${id}`, () => this.openMore(id));
    const heal = Object.keys(broker.faults).length ? choice("heal", "Heal") : null;
    const process = broker.state === "paused" ? choice("resume", "Resume") : choice("pause", "Pause");
    const choices =
      broker.state === "dead" ? [heal, choice("restart", "Restart")] : [choice("kill", "Kill"), process, heal ?? more];
    buttons.replaceChildren(...choices.filter(Boolean));
    if (hadFocus) buttons.lastChild.focus(); // never focus "Kill": a repeated key press must be harmless
  }

  /** Redraw the rings of the sessions that are about to expire. */
  tick(nowMs) {
    for (const part of this.heads?.values() ?? []) {
      const leftMs = part.session ? Math.max(0, part.session.until_ms - nowMs) : null;
      const share = leftMs === null ? Number(part.hasSession) : leftMs / part.session.timeout_ms;
      if (part.share !== share) part.left.style.strokeDasharray = `${share * RING} ${RING}`;
      part.share = share;
      part.head.classList.toggle("running-down", leftMs !== null);
      const isRunningDown = leftMs !== null && part.stateText !== "dead";
      setText(part.state, isRunningDown ? `${(leftMs / 1000).toFixed(1)} s left` : part.stateText);
    }
  }
}
