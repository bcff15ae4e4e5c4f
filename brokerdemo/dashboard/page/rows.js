// Draws the row of one partition: whether it takes writes, a log on each of its brokers, and its consumer.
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
const OUTAGES = { offline: "offline", rejecting: "rejects", waiting: "waits" };

class PartitionRow {
  /** `select(name)` is called when the user selects the partition. */
  constructor(name, brokers, hasGroup, select) {
    this.name = name;
    this.epoch = element("span", { class: "epoch" });
    this.note = element("small", { class: "note" });
    const isShort = topicOf(name).length <= SHORT_NAME;
    const label = element("span", {}, isShort ? name : `partition ${name.split("/")[1]}`, " ", this.epoch);
    this.button = button(
      { onclick: () => select(name), title: name, "aria-label": !isShort && name },
      label,
      " ",
      this.note,
    );
    this.cells = new Map(brokers.map((id) => [id, element("td")]));
    this.logs = new Map();
    [this.owner, this.lag] = [element("span"), element("b", { class: "lag" })];
    const consumer = hasGroup && element("td", { class: "consumer" }, this.owner, this.lag);
    this.line = element("tr", {}, element("th", { scope: "row" }, this.button), ...this.cells.values(), consumer);
  }

  /** Draw the roles of the replicas. */
  drawRoles(values, isMoving, isSelected) {
    if (!values[`partition ${this.name}`]) return;
    const { adding = [], removing = [] } = values[`move ${this.name}`] ?? {};
    for (const [id, cell] of this.cells) {
      cell.dataset.move = adding.includes(id) ? "new" : removing.includes(id) ? "leaves" : "";
      const role = roleOf(id, this.name, values);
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
    this.button.setAttribute("aria-pressed", isSelected);
    if (leader < 0) return;
    if (this.leader !== undefined && this.leader !== leader) this.moveLeader(this.leader, leader);
    this.leader = leader;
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

  /** Draw the logs, and the partition's consumer in `group`, if there is such a group. */
  drawLogs(values, group) {
    if (!values[`partition ${this.name}`]) return; // it was deleted, and the table has yet to be rebuilt
    const logs = logsOf(this.name, values);
    const [scale, { leader }] = [scaleOf(logs), values[`partition ${this.name}`]];
    for (const [id, log] of this.logs)
      log.draw(logs.replicas.get(id), logs, scale, id === leader ? group?.offsets[this.name] : undefined);
    const watermark = logs.highWatermark === undefined ? "" : `HW ${offsetText(logs.highWatermark)}`;
    this.hasTransaction = logs.stable !== undefined;
    const stable = this.hasTransaction && `LSO ${offsetText(logs.stable)}`;
    const notes = [OUTAGES[this.outage] ?? stable, watermark].filter(Boolean);
    setText(this.note, notes.join(", ").length > NOTE_MAX ? notes[0] : notes.join(", "));
    if (!group) return;
    const owner = group.members.find((member) => member.partitions.includes(this.name));
    const isRead = this.name in group.offsets || group.topics.includes(this.name.split("/")[0]);
    if (owner) drawLetter(this.owner, owner, values);
    else {
      this.owner.className = isRead ? "unowned" : "";
      setText(this.owner, isRead ? "nobody" : "");
    }
    const lag = lagOf(group, this.name, values);
    setText(this.lag, lag === undefined ? "" : offsetText(lag));
  }
}

/** Return a broker's role in a partition as a key of ROLES, if it has one. */
function roleOf(id, name, values) {
  const { away: gone, state, led } = values[`broker ${id}`] ?? { away: true };
  const partition = values[`partition ${name}`];
  if (state === "stale" && led.includes(name)) return "stale";
  if (partition.leader === id) return gone || state === "fenced" ? "lost" : partition.serving ? "leader" : "next";
  if (partition.isr.includes(id)) return gone ? "stuck" : "sync";
  if (partition.replicas.includes(id)) return gone ? "down" : "behind";
  return "";
}
