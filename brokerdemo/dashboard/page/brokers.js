// Draws the cluster as a table with a column for each broker and a row for each partition, and animates leader changes.
//
// The ring around a broker's id shows its session: full while heartbeats arrive, and draining when they stop.
// A crown marks the controller, a blue disc a leader, and a green square an in-sync replica.
"use strict";

const CROWN = "M20 8L18 -6l8 6l6 -9l6 9l8 -6l-2 14z";
const RING = 2 * Math.PI * 27;
const ROWS_MAX = 6; // a longer table has lower rows, and scrolls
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
const STATES = { live: "live", starting: "starts", paused: "hangs", stale: "leads?", fenced: "fenced", dead: "dead" };

class Brokers {
  /** The buttons call `act(verb, target)`. If `act` is null, no buttons are shown. */
  constructor(section, act) {
    this.act = act;
    this.table = element("table", { class: "partitions" });
    this.buttons = element("div", { class: "buttons", hidden: !act });
    this.legend = Object.keys(ROLES).map((role) =>
      element("span", {}, element("i", { class: `token ${role}` }), ROLES[role]),
    );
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

  /** Draw the state at `nowMs` on the events' clock. If not all partitions fit, show those in `first` at the top.
   * During a `replay` the legend does not change. */
  draw(values, nowMs, first = new Set(), replay = null) {
    this.kinds = values.fault_kinds ?? this.kinds; // a replay's values do not include them
    const brokers = keysOf(values, "broker ").map(Number);
    const all = keysOf(values, "partition ");
    const isLong = all.length > Math.min(ROWS_MAX, this.rowsMax);
    this.table.parentNode.classList.toggle("long", isLong);
    if (isLong) all.sort((a, b) => first.has(b) - first.has(a));
    const partitions = all.slice(0, this.rowsMax);
    const shapeNow = JSON.stringify([brokers, partitions, all.length, replay?.fault, replay?.steps.length]);
    if (shapeNow !== this.shape) {
      this.build(brokers, partitions, all.length);
      this.roles = replay && rolesIn(replay, partitions);
    }
    this.shape = shapeNow;
    for (const id of brokers) this.drawBroker(id, values);
    for (const name of partitions) this.drawPartition(name, values, first.has(name));
    const shown = this.roles ?? new Set([...this.cells.values()].map((cell) => cell.dataset.role));
    Object.keys(ROLES).forEach((role, number) => (this.legend[number].hidden = !shown.has(role)));
    this.tick(nowMs);
  }

  build(brokers, partitions, count) {
    this.heads = new Map(brokers.map((id) => [id, this.buildHead(id)]));
    this.cells = new Map();
    this.leaders = new Map();
    this.epochs = new Map(partitions.map((name) => [name, element("span", { class: "epoch" })]));
    const heads = [...this.heads.values()];
    const corner = count > partitions.length ? `${partitions.length} of ${count} partitions` : "";
    const rows = partitions.map((name) => {
      const cells = brokers.map((id) => {
        const cell = element("td", {}, element("span", { class: "token" }), element("span", { class: "hidden" }));
        this.cells.set(`${name} ${id}`, cell);
        return cell;
      });
      return element("tr", {}, element("th", { scope: "row" }, name, " ", this.epochs.get(name)), ...cells);
    });
    this.table.parentNode.classList.toggle("many", brokers.length > 5);
    document.body.classList.toggle("many-brokers", brokers.length > 5);
    this.table.parentNode.style.setProperty("--brokers", brokers.length);
    this.table.replaceChildren(
      element("thead", {}, element("tr", {}, element("td", {}, corner), ...heads.map((part) => part.head))),
      element("tbody", {}, ...rows),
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

  drawPartition(name, values, isMoving) {
    for (const id of this.heads.keys()) {
      const role = roleOf(id, name, values);
      const cell = this.cells.get(`${name} ${id}`);
      if (cell.dataset.role === role) continue;
      cell.dataset.role = role;
      cell.firstChild.className = `token ${role}`;
      setText(cell.lastChild, ROLES[role] ?? "");
    }
    const { leader, epoch } = values[`partition ${name}`];
    setText(this.epochs.get(name), epoch < 0 ? "" : `epoch ${epoch}`);
    this.epochs.get(name).closest("tr").classList.toggle("moving", isMoving);
    const before = this.leaders.get(name);
    if (leader < 0) return;
    this.leaders.set(name, leader);
    if (before !== undefined && before !== leader) this.move(name, before, leader);
  }

  /** Animate a partition's leader mark from the old leader's column to the new leader's. */
  move(name, from, to) {
    const [old, now] = [this.cells.get(`${name} ${from}`), this.cells.get(`${name} ${to}`)];
    if (!old || !now || still.matches) return;
    const way = old.getBoundingClientRect().left - now.getBoundingClientRect().left;
    now.firstChild.animate(
      [
        { transform: `translateX(${way}px)`, zIndex: 1 },
        { transform: "none", zIndex: 1 },
      ],
      { duration: 700, easing: "cubic-bezier(.3, 0, .2, 1)" },
    );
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

/** Return a broker's role in a partition as a key of ROLES, if it has one. */
function roleOf(id, name, values) {
  const { away: gone, state, led } = values[`broker ${id}`];
  const partition = values[`partition ${name}`];
  if (state === "stale" && led.includes(name)) return "stale";
  if (partition.leader === id) return gone || state === "fenced" ? "lost" : partition.serving ? "leader" : "next";
  if (partition.isr.includes(id)) return gone ? "stuck" : "sync";
  if (partition.replicas.includes(id)) return gone ? "down" : "behind";
  return "";
}

/** Return the roles that the replicas of these partitions have at any time during a replay. */
function rolesIn({ before, steps }, partitions) {
  const values = { ...before };
  const roles = new Set();
  for (const { changes } of [{ changes: {} }, ...steps]) {
    apply(values, changes);
    const present = partitions.filter((name) => `partition ${name}` in values);
    for (const id of keysOf(values, "broker ").map(Number))
      for (const name of present) roles.add(roleOf(id, name, values));
  }
  return roles;
}
