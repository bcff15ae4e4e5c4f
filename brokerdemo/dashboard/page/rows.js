// Draws the row of one partition: whether it takes writes, its producer, a log on each broker, and its consumer.
//
// A disc marks the leader. A log has a solid frame while it is in the ISR, and is grey while its broker is away.
"use strict";

const ROLES = {
  leader: "leader",
  next: "takes over",
  stale: "thinks it leads",
  lost: "leader, unavailable",
  sync: "in sync",
  stuck: "in sync, gone",
  behind: "not in sync",
  down: "gone",
};
const NOTE_MAX = 17; // the characters that fit under a partition's name
const IN_FLIGHT_MAX = 2;
const OUTAGES = { offline: "offline", rejecting: "rejects", waiting: "waits" };

const shortName = (name) => (topicOf(name).length <= SHORT_NAME ? name : `partition ${name.split("/")[1]}`);

class PartitionRow {
  /** `has` says whether there are columns for the `producer` and the `group`.
   * `select(name)` is called when the user selects the partition. */
  constructor(name, brokers, has, select) {
    this.name = name;
    this.epoch = element("span", { class: "epoch" });
    this.note = element("small", { class: "note" });
    const label = element("span", {}, shortName(name), " ", this.epoch);
    const fullName = shortName(name) !== name && element("span", { class: "hidden" }, name); // for screen readers
    this.button = button({ title: name }, label, " ", this.note, fullName);
    this.cells = new Map(brokers.map((id) => [id, element("td")]));
    this.logs = new Map();
    [this.owner, this.lag] = [element("span"), element("b", { class: "lag" })];
    [this.former, this.resumption] = [element("i", { class: "former" }), element("small", { class: "resumption" })];
    const consumer =
      has.group && element("td", { class: "consumer" }, this.former, this.owner, this.lag, this.resumption);
    this.producer = element("td", { class: "producer" }, element("b"), element("small"));
    const cells = [has.producer && this.producer, ...this.cells.values(), consumer];
    this.arrows = new Arrows(brokers);
    const head = element("th", { scope: "row" }, this.button, this.arrows.box);
    this.line = element("tr", { onclick: () => select(name) }, head, cells);
  }

  /** Draw the roles of the replicas. */
  drawRoles(values, isMoving, isSelected) {
    const { adding = [], removing = [] } = values[`move ${this.name}`] ?? {};
    for (const [id, cell] of this.cells) {
      cell.dataset.move = adding.includes(id) ? "new" : removing.includes(id) ? "leaves" : "";
      const role = values[`partition ${this.name}`].roles[id] ?? "";
      if (cell.dataset.role === role) continue;
      cell.dataset.role = role;
      if (role && !this.logs.has(id)) this.logs.set(id, new Log());
      const parts = [element("i", { class: `token ${role}` }), element("span", { class: "hidden" }, ROLES[role] ?? "")];
      cell.replaceChildren(...(role ? [...parts, this.logs.get(id).frame] : []));
    }
    const { leader, epoch } = values[`partition ${this.name}`];
    setText(this.epoch, epoch < 0 ? "" : `epoch ${epoch}`);
    this.outage = values[`problems ${this.name}`]?.outage;
    this.line.className = `${isMoving ? "moving" : ""} ${this.outage ? `outage ${this.outage}` : ""}`;
    this.line.classList.toggle("selected", isSelected);
    this.button.setAttribute("aria-pressed", isSelected);
    if (leader < 0) return; // keep the last leader of an offline partition, from which the disc moves on later
    if (this.leader !== undefined && this.leader !== leader) this.moveLeader(this.leader, leader);
    this.leader = leader;
  }

  /** Draw the latest move of the leader or of replicas, if it is in progress or has happened since `sinceMs`. */
  drawMove(values, sinceMs) {
    const { what, pairs = [], at_ms } = values[`moved ${this.name}`] ?? {};
    const isShown = at_ms >= sinceMs || `move ${this.name}` in values;
    this.line.classList.toggle("moved", isShown);
    this.arrows.draw(isShown ? pairs.map(([from, to]) => ({ kind: what, label: what, from, to })) : []);
  }

  /** Animate the leader's disc from the old leader's column to the new leader's. */
  moveLeader(from, to) {
    const [old, now] = [this.cells.get(from), this.cells.get(to)];
    if (!old || !now?.firstChild || still.matches) return;
    const way = old.getBoundingClientRect().left - now.getBoundingClientRect().left;
    now.firstChild.animate([{ transform: `translateX(${way}px)` }, { transform: "none" }], {
      duration: 700,
      easing: "cubic-bezier(.3, 0, .2, 1)",
    });
  }

  /** Draw the logs, and the partition's consumer in `group`, if there is such a group. It may just have `taken` it. */
  drawLogs(values, group, taken) {
    const logs = logsOf(this.name, values);
    const [scale, { leader }] = [scaleOf(logs), values[`partition ${this.name}`]];
    const reread = taken?.again ? [taken.offset, taken.offset + taken.again] : [];
    const ofGroup = { consumed: group?.offsets[this.name], reread };
    for (const [id, log] of this.logs) log.draw(logs.replicas.get(id), logs, scale, id === leader ? ofGroup : {});
    const watermark = logs.highWatermark === undefined ? "" : `HW ${offsetText(logs.highWatermark)}`;
    this.hasTransaction = logs.stable !== undefined;
    const stable = this.hasTransaction && `LSO ${offsetText(logs.stable)}`;
    const notes = [OUTAGES[this.outage] ?? stable, watermark].filter(Boolean);
    setText(this.note, notes.join(", ").length > NOTE_MAX ? notes[0] : notes.join(", "));
    this.drawConsumer(values, group, taken);
  }

  /** Draw the partition's owner and lag. After a move, draw also its former owner, and where the new one has resumed. */
  drawConsumer(values, group, taken) {
    const owner = group?.members.find((member) => member.partitions.includes(this.name));
    const hasMoved = Boolean(owner) && taken?.to === owner.letter;
    this.former.hidden = !hasMoved;
    setText(this.former, hasMoved ? taken.from : "");
    setText(this.resumption, hasMoved ? resumptionOf(taken) : "");
    const isRead = group && (this.name in group.offsets || group.topics.includes(topicOf(this.name)));
    if (owner) drawLetter(this.owner, owner);
    else {
      this.owner.className = isRead ? "unowned" : "";
      setText(this.owner, isRead ? "nobody" : "");
    }
    const lag = group && lagOf(group, this.name, values);
    setText(this.lag, lag === undefined ? "" : offsetText(lag));
  }

  /** Draw what has become of the producers' latest records, or else a gap that has lasted for `gapMs` so far, or else
   * an arrow if the partition `isWritten`. `backlog` is the demo producer's count of its waiting records. */
  drawProducer(values, { isWritten, gapMs, backlog, lostSinceMs }) {
    const usual = [isWritten && !this.outage ? "flowing" : "", "", ""];
    const gap = gapMs === undefined ? null : ["gap", "no ack", `for ${duration(gapMs)}`];
    const [kind, text, note] = fateOfWrites(this.name, values, backlog, lostSinceMs) ?? gap ?? usual;
    this.producer.dataset.writes = kind;
    setText(this.producer.firstChild, text);
    setText(this.producer.lastChild, note);
  }
}

/** Say how many records a new owner reads again or, if that is unknown, at which offset it starts. */
function resumptionOf({ offset, again }) {
  if (again !== null) return `reads ${again} again`;
  return offset === null ? "" : `starts at ${offsetText(offset)}`;
}

/** Return the ranges of a partition's acknowledged records that were lost at `sinceMs` or later. */
const lostSince = (sinceMs, name, values) => (values[`lost ${name}`] ?? []).filter((range) => range.at_ms >= sinceMs);

/** Return a replica's `writes`. The last sample of a dead or paused broker predates the fault, and proves nothing. */
function writesOn(id, name, values) {
  const isRunning = !["dead", "paused"].includes(values[`broker ${id}`]?.state);
  return (isRunning && values[`writes ${name} ${id}`]) || {};
}

/** Return true if a broker has acknowledged records that no other has. Brokers on other hosts are not sampled. */
function isAloneOn(id, name, values) {
  const areAllSampled = values[`partition ${name}`].replicas.every((other) => values[`log ${name} ${other}`]);
  return areAllSampled && writesOn(id, name, values).only_here > 0;
}

/** Return the worst that has happened to a partition's latest records, as [kind, text, note], or null if nothing. */
function fateOfWrites(name, values, backlog, lostSinceMs) {
  const lost = lostSince(lostSinceMs, name, values);
  const count = sum(lost.map(({ from, to }) => to - from));
  if (count) return ["lost", `${lost.every((range) => range.is_exact) ? "" : "≤ "}${count} lost`, "although acked"];
  const { leader, replicas } = values[`partition ${name}`];
  const alone = replicas.find((id) => isAloneOn(id, name, values));
  const { waiting = 0, acked = 0 } = writesOn(leader, name, values);
  // The demo producer always has a record or two in flight. Of other producers, the page cannot know what is normal.
  if (Math.max(backlog, waiting, acked) <= IN_FLIGHT_MAX && !values[`problems ${name}`]?.outage) return null;
  if (alone !== undefined) return ["acked", `${writesOn(alone, name, values).only_here} acked`, `only on broker ${alone}`];
  if (backlog && backlog >= waiting) return ["waiting", `${backlog} waiting`, "in the producer"];
  if (waiting) return ["waiting", `${waiting} waiting`, "at the broker"];
  return acked ? ["acked", `${acked} acked`, "above the HW"] : null;
}
