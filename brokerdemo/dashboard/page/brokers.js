// Draws the cluster as a table with a column for each broker and a row for each partition (`rows.js`).
//
// The ring around a broker's id shows its session: full while heartbeats arrive, and draining when they stop.
// A crown marks the controller. The last column belongs to the selected consumer group.
"use strict";

const CROWN = "M20 8L18 -6l8 6l6 -9l6 9l8 -6l-2 14z";
const RING = 2 * Math.PI * 27;
const ROWS_MAX = 6; // a longer table has lower rows, and scrolls
const WINDOW_ROWS = 60; // only the rows around the visible ones exist, because the browser is slow with thousands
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
    this.legend = Object.entries(LEGEND).map(([kind, text]) =>
      element("span", {}, element("i", { class: kind }), text),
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
      this.counts,
    );
    this.table.parentNode.addEventListener("scroll", () => this.isWindowStale() && this.drawRows(), { passive: true });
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
    this.links.replaceChildren(...linksOf(values, brokers));
    this.drawCounts(all, values);
    Object.assign(this, { values, group, selected, first });
    this.drawRows();
    this.tick(nowMs);
  }

  /** Return the number of the row at which the window should begin, so that the visible rows are in its middle. */
  windowStart() {
    if (this.partitions.length <= WINDOW_ROWS) return 0;
    const { scrollTop, clientHeight } = this.table.parentNode;
    const middle = Math.round((scrollTop + clientHeight / 2) / this.rowHeight());
    return Math.max(0, Math.min(middle - WINDOW_ROWS / 2, this.partitions.length - WINDOW_ROWS));
  }

  rowHeight() {
    return this.rows[0]?.line.getBoundingClientRect().height || Infinity;
  }

  isWindowStale() {
    const start = this.windowStart();
    const isAtEdge = start === 0 || start === this.partitions.length - WINDOW_ROWS;
    return Math.abs(start - this.start) > (isAtEdge ? 0 : WINDOW_ROWS / 10);
  }

  /** Draw the rows in the window. Two empty rows stand in for those above and below it. */
  drawRows() {
    if (!this.rows.length || this.isWindowStale()) {
      const known = new Map(this.rows.map((row) => [row.name, row]));
      const create = (name) => new PartitionRow(name, [...this.heads.keys()], this.group !== undefined, this.select);
      this.start = this.windowStart();
      this.rows = this.partitions
        .slice(this.start, this.start + WINDOW_ROWS)
        .map((one) => known.get(one) ?? create(one));
      const counts = [this.start, this.partitions.length - this.start - this.rows.length];
      const [above, below] = counts.map((count) => (count ? [element("tr", { "aria-hidden": "true" })] : []));
      const { scrollTop } = this.table.parentNode;
      this.table.tBodies[0].replaceChildren(...above, ...this.rows.map((row) => row.line), ...below);
      [above, below].forEach(
        ([filler], side) => filler && (filler.style.height = `${counts[side] * this.rowHeight()}px`),
      );
      this.table.parentNode.scrollTop = scrollTop;
    }
    for (const row of this.rows) row.drawRoles(this.values, this.first.has(row.name), row.name === this.selected);
    this.drawLogs(this.values, this.group);
  }

  /** Draw what changes with each record: the logs and the consumer group. */
  drawLogs(values, name) {
    [this.values, this.group] = [values, name];
    const group = values[`group ${name}`];
    for (const row of this.rows) row.drawLogs(values, group);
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
    [this.partitions, this.rows] = [partitions, []];
    [this.groupName, this.groupState] = [element("b", { class: "name" }), element("span", { class: "state" })];
    this.links = element("div", { class: "links" });
    const heads = [...this.heads.values()];
    const corner = count > partitions.length ? `${partitions.length} of ${count} partitions` : "";
    const columns = element("small", {}, element("span", {}, "owner"), element("span", {}, "lag"));
    const group =
      hasGroup && element("th", { scope: "col", class: "consumer" }, this.groupName, this.groupState, columns);
    const { classList, style } = this.table.parentNode;
    classList.toggle("many", brokers.length > 5);
    classList.toggle("with-group", hasGroup);
    document.body.classList.toggle("many-brokers", brokers.length > 5);
    style.setProperty("--brokers", brokers.length);
    const names = element("td", {}, corner, this.links);
    this.table.replaceChildren(
      element("thead", {}, element("tr", {}, names, ...heads.map((part) => part.head), group)),
      element("tbody"),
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
