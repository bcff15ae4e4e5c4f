// Draws the cluster as a table with a column for each broker and a row for each partition (`rows.js`).
//
// The ring around a broker's id shows its session: full while heartbeats arrive, and draining when they stop.
// A crown marks the controller. Each topic's producers have a column before the brokers, and its group one after them.
"use strict";

const CROWN = "M20 8L18 -6l8 6l6 -9l6 9l8 -6l-2 14z";
const RING = 2 * Math.PI * 27;
const WINDOW_ROWS = 60; // only the rows around the visible ones exist, because the browser is slow with thousands
const LEGEND = {
  "token leader": "leader",
  "log behind": "not in sync",
  watermark: "high watermark (HW)",
  uncommitted: "not readable yet",
  acked: "acked",
  lost: "lost",
  consumed: "committed offset",
  undecided: "open transaction",
};
const COUNTS = {
  OfflinePartitionsCount: "offline",
  UnderMinIsrPartitionCount: "below min ISR",
  UnderReplicatedPartitions: "under-replicated",
  ReassigningPartitions: "moving",
};
const STATES = { live: "live", starting: "starts", paused: "hangs", stale: "leads?", fenced: "fenced", dead: "dead" };

class Brokers {
  /** A partition's name calls `select(name)`. `redraw()` follows the choice of a topic. */
  constructor(section, select, redraw) {
    this.select = select;
    this.redraw = redraw;
    this.topics = new Topics();
    this.table = element("table", { class: "partitions" });
    this.table.onpointermove = ({ target }) => (this.topics.isHeld = !this.isProjected && !target.closest("thead"));
    this.table.onpointerleave = () => (this.topics.isHeld = false);
    this.chooser = element("select", { "aria-label": "Topic" });
    this.chooser.onchange = () => {
      this.topics.choice = this.chooser.value;
      this.chooser.blur(); // so that the page's keys work again
      redraw();
    };
    this.heads = new Map();
    this.counts = element("p", { class: "counts" });
    this.answers = element("p", { id: "answers" });
    this.legend = {};
    for (const [kind, text] of Object.entries(LEGEND))
      this.legend[kind] = element("span", {}, element("i", { class: kind }), text);
    section.append(
      element(
        "h2",
        { id: "brokers-title" },
        element("span", {}, "Partitions by broker"),
        this.chooser,
        element("span", { class: "legend", "aria-hidden": "true" }, Object.values(this.legend)),
      ),
      element("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Partitions by broker" }, this.table),
      this.counts,
      this.answers,
    );
    this.table.parentNode.addEventListener("scroll", () => this.isWindowStale() && this.drawRows(), { passive: true });
  }

  /** Draw the state at `nowMs` on the events' clock. `groupOf(topic)` names the consumer group of a topic's rows, and
   * `selected` a partition. The rows count the records that were lost since `lostSinceMs`. A replay passes the
   * partitions that it `moves`. If `onlySampled`, nothing but logs and clients has changed. */
  draw(values, nowMs, { groupOf, selected, lostSinceMs, moves, onlySampled }) {
    const brokers = keysOf(values, "broker ").map(Number);
    const writers = writersByTopic(values);
    const has = { producer: writers.size > 0, group: keysOf(values, "group ").length > 0 };
    const columns = `${brokers} ${has.producer} ${has.group}`;
    if (columns !== this.columns) this.build(brokers, has);
    Object.assign(this, { columns, has, values, writers, groupOf, selected, lostSinceMs, moves });
    this.producers = keysOf(values, "producer ").map((name) => values[`producer ${name}`]);
    this.gaps = ongoingGaps(this.producers);
    const names = this.rowNames();
    // `start` is the number of the first row in the window, or null if the rows must be created again.
    if (`${names}` !== `${this.names}`) [this.names, this.start] = [names, null];
    if (onlySampled && this.start !== null) return this.drawLogs();
    this.table.parentNode.classList.toggle("long", names.length > ROWS_MAX);
    for (const id of brokers) this.drawBroker(id, values);
    this.drawNetwork(brokers, values);
    this.drawCounts(keysOf(values, "problems "), values);
    this.drawRows();
    this.tick(nowMs);
  }

  /** Draw the faulty links. A line divides the sides of a split, and those that are cut off are tinted. */
  drawNetwork(brokers, values) {
    const sides = sidesOf(values, brokers);
    this.links.replaceChildren(...linksOf(values, brokers, sides));
    brokers.forEach((id, place) => {
      const { classList } = this.heads.get(id).column;
      classList.toggle("cut-off", sideOf(id, sides) > 0);
      classList.toggle("divided", place > 0 && sideOf(id, sides) !== sideOf(brokers[place - 1], sides));
    });
  }

  /** Return the name of each row's topic or partition. Topics have headings unless there is one, with a short name. */
  rowNames() {
    const topics = this.topics.arrange(this.values, this.moves);
    const needsNames = topics.length > 1 || topics[0]?.name.length > SHORT_NAME;
    this.byName = new Map(topics.map((topic) => [topic.name, topic]));
    this.chooser.hidden = !this.isProjected || !needsNames;
    if (this.isProjected) return this.projectedRowNames(topics);
    setText(this.corner, "");
    return topics.flatMap(({ name, partitions, isOpen }) => [
      ...(needsNames ? [name] : []),
      ...(isOpen ? partitions : []),
    ]);
  }

  /** Return the few partitions of one topic that the projector shows, and draw the choice of that topic. */
  projectedRowNames(topics) {
    const [topic, shown] = this.topics.projected(topics, this.values, this);
    const choices = [...this.byName.keys()].sort(naturally);
    if (this.chooser.dataset.drawn !== `${choices} ${topic?.name}`)
      this.chooser.replaceChildren(
        ...choices.map((name) => element("option", { selected: name === topic.name }, name)),
      );
    this.chooser.dataset.drawn = `${choices} ${topic?.name}`;
    setText(
      this.corner,
      topic?.partitions.length > shown.length ? `${shown.length} of ${topic.partitions.length} partitions` : "",
    );
    return shown;
  }

  /** Create the row of a partition, or the heading of a topic. */
  createRow(name) {
    if (!this.byName.has(name)) return new PartitionRow(name, [...this.heads.keys()], this.has, this.select);
    return new TopicRow(name, 1 + this.has.producer + this.heads.size, this.has.group, () => {
      this.topics.isOpen.set(name, !this.byName.get(name).isOpen);
      this.redraw();
    });
  }

  /** Return the number of the row at which the window should begin, so that the visible rows are in its middle. */
  windowStart() {
    if (this.names.length <= WINDOW_ROWS) return 0;
    const { scrollTop, clientHeight } = this.table.parentNode;
    const middle = Math.round((scrollTop + clientHeight / 2) / this.rowHeight());
    return Math.max(0, Math.min(middle - WINDOW_ROWS / 2, this.names.length - WINDOW_ROWS));
  }

  rowHeight() {
    return this.rows[1]?.line.getBoundingClientRect().height || Infinity;
  }

  /** Return true if the user has scrolled by a tenth of the window, or by any amount to the top or the bottom. */
  isWindowStale() {
    const start = this.windowStart();
    const isAtEdge = start === 0 || start === this.names.length - WINDOW_ROWS;
    return Math.abs(start - this.start) > (isAtEdge ? 0 : WINDOW_ROWS / 10);
  }

  /** Draw the rows in the window. */
  drawRows() {
    if (this.start === null || this.isWindowStale()) this.moveWindow();
    for (const row of this.rows) row.drawRoles?.(this.values, this.moves?.has(row.name), row.name === this.selected);
    this.drawLogs();
  }

  /** Put the rows around the visible ones into the table. Two empty rows stand in for those above and below them. */
  moveWindow() {
    const known = new Map(this.rows.map((row) => [row.name, row]));
    const focused = document.activeElement;
    this.start = this.windowStart();
    const names = this.names.slice(this.start, this.start + WINDOW_ROWS);
    // The first row is out of sight, so it can be the heading that sticks to the top.
    const hasHeadings = this.byName.has(this.names[0]);
    if (hasHeadings && !this.byName.has(names[0])) names[0] = topicOf(names[0]);
    this.rows = names.map((name) => known.get(name) ?? this.createRow(name));
    const counts = [this.start, this.names.length - this.start - this.rows.length];
    const [above, below] = counts.map((count) => (count ? [element("tr", { "aria-hidden": "true" })] : []));
    // Replacing the rows loses the scroll position and the focus.
    const { scrollTop } = this.table.parentNode;
    this.table.tBodies[0].replaceChildren(...above, ...this.rows.map((row) => row.line), ...below);
    [above, below].forEach(([filler], side) => {
      if (filler) filler.style.height = `${counts[side] * this.rowHeight()}px`;
    });
    this.table.parentNode.scrollTop = scrollTop;
    if (this.table.contains(focused)) focused.focus({ preventScroll: true });
  }

  /** Draw what changes with each record: the logs and the clients. */
  drawLogs() {
    const { values, writers, producers, gaps, lostSinceMs } = this;
    const topics = [...new Set(this.names.filter((name) => !this.byName.has(name)).map(topicOf))];
    const groups = new Map(topics.map((topic) => [topic, this.groupOf(topic)]));
    const shown = [...new Set(groups.values())].filter((name) => name !== undefined);
    const allGroups = keysOf(values, "group ");
    const written = new Set(producers.flatMap((one) => (one.records_per_s !== 0 && one.partitions) || []));
    for (const row of this.rows) {
      if (row instanceof TopicRow) {
        const readers = allGroups.filter((group) => values[`group ${group}`].topics.includes(row.name));
        row.draw(this.byName.get(row.name), values, writers.get(row.name) ?? [], readers);
        row.group.draw(shown.length > 1 ? groups.get(row.name) : undefined, values);
      } else {
        row.drawLogs(values, values[`group ${groups.get(topicOf(row.name))}`]);
        row.drawProducer(values, { isWritten: written.has(row.name), gapMs: gaps.get(row.name), lostSinceMs });
      }
    }
    const mayLose = producers.some(({ acks }) => acks !== "all") || keysOf(values, "lost ").length > 0;
    this.legend.acked.hidden = this.legend.lost.hidden = !mayLose;
    this.legend.consumed.hidden = !shown.length;
    this.hadTransaction ||= this.rows.some((row) => row.hasTransaction); // short transactions must not make it flicker
    this.legend.undecided.hidden = !this.hadTransaction;
    // If the topics have different groups, each is named in its topic's heading instead.
    this.group.draw(shown.length === 1 ? shown[0] : undefined, values);
    this.drawProducers([...new Set(topics.flatMap((topic) => writers.get(topic) ?? []))]);
  }

  /** Draw the head of the producers' column. A producer that has stopped is named only if no other is writing. */
  drawProducers(known) {
    const writing = known.filter((name) => isWriting(this.values[`producer ${name}`]));
    const names = writing.length ? writing : known;
    const producers = names.map((name) => this.values[`producer ${name}`]);
    const acks = [...new Set(producers.map((producer) => producer.acks))].filter(Boolean).sort();
    const rates = producers.map((producer) => producer.records_per_s);
    const rate = rates.length > 0 && !rates.includes(null) && Math.round(rates.reduce((sum, one) => sum + one));
    setText(this.producer.name, names.length > 1 ? `${names.length} producers` : (names[0] ?? ""));
    setText(this.producer.acks, acks.length ? `acks=${acks.join(", ")}` : "");
    setText(this.producer.rate, rate === false ? "" : `${compact.format(rate)} records/s`);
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

  /** Build the table's head. `has` says whether there is a column for the `producer` and for the `group`. */
  build(brokers, has) {
    this.heads = new Map(brokers.map((id) => [id, this.buildHead(id)]));
    [this.start, this.rows] = [null, []];
    this.group = new GroupLabel();
    this.producer = { name: element("b", { class: "name" }), acks: element("b"), rate: element("small") };
    this.links = element("div", { class: "links" });
    const heads = [...this.heads.values()];
    this.corner = element("span");
    const columns = element("small", {}, element("span", {}, "owner"), element("span", {}, "lag"));
    const group = has.group && element("th", { scope: "col", class: "consumer" }, this.group.parts, columns);
    const producer = has.producer && element("th", { scope: "col", class: "producer" }, Object.values(this.producer));
    const { classList, style } = this.table.parentNode;
    classList.toggle("many", brokers.length > 5);
    classList.toggle("with-producer", has.producer);
    classList.toggle("with-group", has.group);
    classList.toggle("crowded", brokers.length > 8);
    style.setProperty("--brokers", brokers.length);
    const names = element("td", {}, this.corner, this.links);
    this.table.replaceChildren(
      element("colgroup", {}, element("col", { span: 1 + has.producer }), ...heads.map((part) => part.column)),
      element("thead", {}, element("tr", {}, names, producer, ...heads.map((part) => part.head), group)),
      element("tbody"),
    );
  }

  /** Create the head of a broker's column, and return its parts. `left` is the ring of the session's remaining time. */
  buildHead(id) {
    const circle = (name) => shape("circle", { class: name, cx: 32, cy: 32, r: 27 });
    const left = circle("left");
    const crown = shape("path", { class: "crown", d: CROWN });
    const ring = shape("svg", { viewBox: "0 0 64 64", "aria-hidden": "true" }, circle("whole"), left, crown);
    const state = element("span", { class: "state" });
    const number = element("b", {}, element("small", {}, "broker "), `${id}`);
    const epoch = element("span", { class: "epoch" });
    const head = element("th", { scope: "col" }, element("span", { class: "broker" }, ring, number), state, epoch);
    return { left, state, epoch, head, column: element("col") };
  }

  /** Draw the head of a broker's column. `tick` draws its ring and its text, which change with the time. */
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
    if (broker.state !== "live") part.stateText = STATES[broker.state];
    else part.stateText = fault ?? (isController ? "controller" : STATES.live);
  }

  /** Redraw the rings of the sessions that are about to expire. */
  tick(nowMs) {
    for (const part of this.heads.values()) {
      const leftMs = part.session ? Math.max(0, part.session.until_ms - nowMs) : null;
      // While heartbeats arrive, the ring is full. Without a session, it is empty.
      const share = leftMs === null ? Number(part.hasSession) : leftMs / part.session.timeout_ms;
      if (part.share !== share) part.left.style.strokeDasharray = `${share * RING} ${RING}`;
      part.share = share;
      part.head.classList.toggle("running-down", leftMs !== null);
      const isRunningDown = leftMs !== null && part.stateText !== "dead";
      setText(part.state, isRunningDown ? `${(leftMs / 1000).toFixed(1)} s left` : part.stateText);
    }
  }
}
