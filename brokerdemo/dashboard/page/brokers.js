// Draws the cluster as a table with a column for each broker (`heads.js`) and a row for each partition (`rows.js`).
//
// Each topic's producers have a column before the brokers, and its group one after them.
"use strict";

const WINDOW_ROWS = 60; // only the rows around the visible ones exist, because the browser is slow with thousands
const HEADLINE_CURRENT_MS = 600;
const LEGEND = {
  "token leader": "leader",
  "log sync": "in sync",
  watermark: "high watermark (HW)",
  acked: "acked",
  lost: "lost",
  consumed: "committed offset",
  undecided: "open transaction",
  "log behind": "not in sync",
  uncommitted: "not readable yet",
};
const COUNTS = {
  OfflinePartitionsCount: "offline",
  UnderMinIsrPartitionCount: "below min ISR",
  UnderReplicatedPartitions: "under-replicated",
  ReassigningPartitions: "moving",
};

class Brokers {
  /** A click on a partition calls `select(name)`. `redraw()` follows the choice of a topic. */
  constructor(section, select, redraw) {
    Object.assign(this, { section, select, redraw });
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
    this.enlarged = new EnlargedPartition(() => select(this.selected));
    this.counts = element("p", { class: "counts" });
    this.answers = element("p", { id: "answers" });
    this.legend = legendOf(LEGEND);
    section.append(
      element("h2", { id: "brokers-title" }, element("span", {}, "Partitions by broker"), this.chooser, this.legend),
      element("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Partitions by broker" }, this.table),
      this.enlarged.box,
      this.counts,
      this.answers,
    );
    this.table.parentNode.addEventListener("scroll", () => this.isWindowStale() && this.drawRows(), { passive: true });
  }

  /** Draw the state at `nowMs` on the events' clock. `groupOf(topic)` names a topic's consumer group, if any is shown, and
   * `selected` the enlarged partition. The rows count the records that were lost since `lostSinceMs`, and have arrows
   * for the moves since `arrowsSinceMs`. A replay passes the partitions that it `moves`, and its `losses`. If
   * `onlySampled`, nothing but logs and clients has changed. */
  draw(values, nowMs, { groupOf, selected, lostSinceMs, arrowsSinceMs, moves, losses, onlySampled }) {
    const brokers = keysOf(values, "broker ").map(Number);
    const writers = clientsByTopic(values, "producer ", (producer) => producer.partitions?.map(topicOf));
    const has = { producer: writers.size > 0, group: keysOf(values, "group ").length > 0 && Boolean(groupOf) };
    groupOf ??= () => undefined;
    if (hasChanged(this.table, brokers, has)) this.build(brokers, has);
    values = { ...values }; // scrolling draws further rows later, when a partition may have been deleted
    Object.assign(this, { has, values, writers, groupOf, selected, lostSinceMs, arrowsSinceMs, moves });
    this.drawWatchEvents();
    this.enlarged.draw(selected, values, {
      consumed: selected && values[`group ${groupOf(topicOf(selected))}`]?.offsets[selected],
      lostFrom: losses?.get(selected) ?? lostSince(lostSinceMs, selected, values)[0]?.from,
    });
    this.producers = valuesOf(values, "producer ");
    this.gaps = ongoingGaps(this.producers);
    const names = this.rowNames();
    // `start` is the number of the first row in the window, or null if the rows must be created again.
    if (`${names}` !== `${this.names}`) [this.names, this.start] = [names, null];
    if (onlySampled && this.start !== null) return this.drawLogs();
    this.table.parentNode.classList.toggle("long", names.length > ROWS_MAX);
    for (const head of this.heads.values()) head.draw(values, { hidesMoves: Boolean(selected) });
    this.section.classList.toggle("awaits-session", brokers.some((id) => values[`broker ${id}`].session));
    this.drawNetwork(brokers, values);
    this.drawCounts(keysOf(values, "problems "), values);
    this.drawRows();
    this.tick(nowMs);
  }

  /** Draw an arrow from each deleted znode to the watcher that has reacted. A deleted /master stays as long as that. */
  drawWatchEvents() {
    const arrows = [];
    for (const [id, { master }] of this.heads) {
      const { znode, watcher, at_ms } = this.values[`notified ${id}`] ?? {};
      const isShown = at_ms >= this.arrowsSinceMs;
      if (isShown) arrows.push({ kind: znode, label: "watch", from: id, to: watcher });
      master.classList.toggle("deleted", this.values["last master"] === id || (isShown && znode === "master"));
    }
    this.watchEvents.draw(arrows);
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
    const option = (name) => element("option", { selected: name === topic.name }, name);
    if (hasChanged(this.chooser, choices, topic?.name)) this.chooser.replaceChildren(...choices.map(option));
    const total = topic?.partitions.length;
    setText(this.corner, total > shown.length ? `${shown.length} of ${total} partitions` : "");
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
    this.start = this.windowStart();
    const names = this.names.slice(this.start, this.start + WINDOW_ROWS);
    // The first row is out of sight, so it can be the heading that sticks to the top.
    const hasHeadings = this.byName.has(this.names[0]);
    if (hasHeadings && !this.byName.has(names[0])) names[0] = topicOf(names[0]);
    this.rows = names.map((name) => known.get(name) ?? this.createRow(name));
    const counts = [this.start, this.names.length - this.start - this.rows.length];
    const [above, below] = counts.map((count) => (count ? [element("tr", { "aria-hidden": "true" })] : []));
    // Replacing the rows loses the scroll position.
    const { scrollTop } = this.table.parentNode;
    replaceKeepingFocus(this.table.tBodies[0], [...above, ...this.rows.map((row) => row.line), ...below]);
    [above, below].forEach(([filler], side) => {
      if (filler) filler.style.height = `${counts[side] * this.rowHeight()}px`;
    });
    this.table.parentNode.scrollTop = scrollTop;
  }

  /** Draw what changes with each record: the logs and the clients. */
  drawLogs() {
    const { values, writers, producers, gaps, lostSinceMs } = this;
    const topics = [...new Set(this.names.filter((name) => !this.byName.has(name)).map(topicOf))];
    const groups = new Map(topics.map((topic) => [topic, this.groupOf(topic)]));
    const shown = [...new Set(groups.values())].filter((name) => name !== undefined);
    const readers = clientsByTopic(values, "group ", (group) => group.topics);
    const demo = producers.find((one) => one.backlog);
    const written = new Set(producers.flatMap((one) => (one.records_per_s !== 0 && one.partitions) || []));
    for (const row of this.rows) {
      if (row instanceof TopicRow) {
        row.draw(this.byName.get(row.name), values, writers.get(row.name) ?? [], readers.get(row.name) ?? []);
        row.group.draw(shown.length > 1 ? groups.get(row.name) : undefined, values);
      } else {
        const group = groups.get(topicOf(row.name));
        const taken = values[`taken ${row.name} ${group}`];
        row.drawLogs(values, values[`group ${group}`], taken?.at_ms >= this.arrowsSinceMs ? taken : undefined);
        row.drawMove(values, this.arrowsSinceMs);
        const gapMs = gaps.get(row.name);
        const backlog = demo?.backlog[row.name] ?? (demo?.partitions.includes(row.name) ? 0 : undefined);
        row.drawProducer(values, { isWritten: written.has(row.name), gapMs, backlog, lostSinceMs });
      }
    }
    const mayLose = producers.some(({ acks }) => acks !== "all") || keysOf(values, "lost ").length > 0;
    this.hadTransaction ||= this.rows.some((row) => row.hasTransaction); // short transactions must not make it flicker
    const needs = { acked: mayLose, lost: mayLose, consumed: shown.length, undecided: this.hadTransaction };
    for (const kind in needs) this.legend.querySelector(`.${kind}`).parentNode.hidden = !needs[kind];
    // If the topics have different groups, each is named in its topic's heading instead.
    this.group.draw(shown.length === 1 ? shown[0] : undefined, values);
    this.absent.draw(values, shown, this.arrowsSinceMs);
    this.drawProducers([...new Set(topics.flatMap((topic) => writers.get(topic) ?? []))]);
  }

  /** Draw the head of the producers' column. A producer that has stopped is named only if no other is writing. */
  drawProducers(known) {
    const writing = known.filter((name) => this.values[`producer ${name}`].is_writing);
    const names = writing.length ? writing : known;
    const producers = names.map((name) => this.values[`producer ${name}`]);
    const acks = [...new Set(producers.map((producer) => producer.acks))].filter(Boolean).sort();
    const rates = producers.map((producer) => producer.records_per_s);
    const rate = rates.length > 0 && !rates.includes(null) && Math.round(sum(rates));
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
    this.heads = new Map(brokers.map((id) => [id, new BrokerHead(id)]));
    this.watchEvents = new Arrows(brokers);
    [this.start, this.rows] = [null, []];
    [this.group, this.absent] = [new GroupLabel(), new ConsumerHead()];
    this.producer = { name: element("b", { class: "name" }), acks: element("b"), rate: element("small") };
    this.links = element("div", { class: "links" });
    const heads = [...this.heads.values()];
    this.corner = element("span");
    const columns = element("small", {}, element("span", {}, "owner"), element("span", {}, "lag"));
    const group =
      has.group && element("th", { scope: "col", class: "consumer" }, this.absent.head, this.group.parts, columns);
    const producer = has.producer && element("th", { scope: "col", class: "producer" }, Object.values(this.producer));
    const { classList, style } = this.table.parentNode;
    classList.toggle("many", brokers.length > 5);
    classList.toggle("with-producer", has.producer);
    classList.toggle("with-group", has.group);
    classList.toggle("crowded", brokers.length > 8);
    classList.toggle("packed", brokers.length > 10);
    style.setProperty("--brokers", brokers.length);
    const znodes = element("span", { class: "nodes-label" }, "znodes");
    const rings = element("span", { class: "rings-label" }, "brokers");
    const names = element("td", {}, this.corner, znodes, rings, this.links, this.watchEvents.box);
    this.table.replaceChildren(
      element("colgroup", {}, element("col", { span: 1 + has.producer }), ...heads.map((part) => part.column)),
      element("thead", {}, element("tr", {}, names, producer, ...heads.map((part) => part.head), group)),
      element("tbody"),
    );
  }

  /** Redraw the rings and the timers. While the headline is current, the timers show the same time as it does. */
  tick(nowMs) {
    const textMs = nowMs - this.values?.headline_ms < HEADLINE_CURRENT_MS ? this.values.headline_ms : nowMs;
    const heads = [...this.heads.values()];
    for (const head of heads) head.tick(nowMs, textMs, this.arrowsSinceMs);
    if (this.absent?.head.hidden === false) this.absent.tick(nowMs, textMs);
    // A timer is wider than its column, so it is shortened if its neighbour has one too.
    const wide = heads.length > 5 || !this.isProjected ? ["wait", "ended"] : ["wait"];
    heads.forEach(({ timer }, place) => {
      const rivals = wide.includes(timer.dataset.kind) ? [...wide, "step", "done"] : wide;
      const isRival = (head) => rivals.includes(head?.timer.dataset.kind);
      timer.classList.toggle("short", isRival(heads[place - 1]) || isRival(heads[place + 1]));
    });
  }
}
