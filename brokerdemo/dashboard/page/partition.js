// Enlarges one partition. Each replica's log is a row of numbered cells, and the cells of one offset share a column.
//
// Samples have no single records, only the offsets at which a log, an epoch or its acknowledgements begin and end.
// Between two such offsets all records are alike, so a long run is folded into one cell.
"use strict";

const COLUMNS = 14;
const BEFORE_FOCUS = 2; // the single offsets that are drawn before the first record of a loss
const FROM_FOCUS = 8; // and from that record on
const LABEL_COLUMNS = 4; // the width of the longest label
const FATES = { acked: "✓ acked", lost: "✕ acked, but lost", alone: "✓ acked, only here", diverged: "≠ not on the leader" };

class EnlargedPartition {
  /** `close()` is called when the user closes it. */
  constructor(close) {
    this.title = element("h3", { id: "partition-title" });
    this.why = element("p", { class: "why" });
    this.grid = element("div", { class: "offsets" });
    this.znode = element("p", { class: "znode" });
    const closing = button({ class: "quiet", onclick: close }, "Zoom out");
    const heading = element("div", { class: "heading" }, this.title, this.why, closing);
    this.box = element("div", { id: "partition", hidden: true }, heading, this.grid, this.znode);
  }

  /** Draw the partition `name`, or nothing if there is none. `consumed` is a group's committed offset. The single
   * cells are around the offset `lostFrom`, or else where the logs disagree, or else at their end. */
  draw(name, values, { consumed, lostFrom }) {
    const partition = values[`partition ${name}`];
    this.box.hidden = !partition;
    document.body.classList.toggle("inspecting", Boolean(partition));
    if (!partition) return;
    const path = `/topics/${name.replace("/", "/partitions/")}/state`;
    const why = values[`problems ${name}`]?.why;
    setText(this.title, shortName(name));
    setText(this.why, why ? `No write with acks=all succeeds: ${why}.` : "");
    setText(this.znode, `${path}: ${values[`znode ${path}`]}`);

    const logs = logsOf(name, values);
    const focus = lostFrom ?? disagreementOf(logs);
    const marks = [
      ["watermark", "high watermark", logs.highWatermark],
      ["stable", "last stable offset", logs.stable],
      ["consumed", "▲ committed offset", focus === undefined ? consumed : undefined],
    ];
    const bounds = boundsOf(logs, marks.map(([, , offset]) => offset), focus);
    const runs = bounds.slice(1).map((to, index) => [bounds[index], to]);
    const rows = partition.replicas.flatMap((id) => {
      const log = logs.replicas.get(id);
      const own = replicaRow(id, partition.roles[id], recordCells(log, logs, runs, isAloneOn(id, name, values)));
      return log?.truncated ? [own, truncatedRow(log, logs, runs)] : [own];
    });
    const lines = marks.filter(([, , offset]) => bounds.includes(offset)).map((mark) => markLine(mark, bounds));
    this.grid.style.setProperty("--columns", Math.max(COLUMNS, runs.length));
    this.grid.style.setProperty("--digits", `${bounds.at(-1)}`.length);
    this.grid.replaceChildren(...rows, ...lines);
  }
}

/** Return the first offset that a replica has truncated or will have to, or undefined if there is none. */
function disagreementOf(logs) {
  const offsetOf = (log) => (divergesAt(log, logs) < log.end ? divergesAt(log, logs) : (log.truncated?.[0] ?? []));
  const offsets = [...logs.replicas.values()].flatMap(offsetOf);
  return offsets.length ? Math.min(...offsets) : undefined;
}

/** Return the offsets at which the columns begin and end: wherever something changes, and then single offsets. */
function boundsOf({ replicas, lost }, marked, focus) {
  const logs = [...replicas.values()];
  if (!logs.length) return [];
  const first = Math.min(...logs.map((log) => log.start ?? log.end));
  const last = Math.max(...logs.flatMap((log) => [log.end, ...(log.truncated ?? [])]));
  const ofLog = (log) => [log.start, log.end, log.epochs.map(([, start]) => start), log.truncated, log.acked, log.alone];
  const recentLosses = lost.filter(({ to }) => to > focus).map(({ from, to }) => [from, to]);
  const isInLogs = (offset) => offset != null && offset >= first && offset <= last;
  const bounds = new Set([marked, logs.map(ofLog), recentLosses].flat(3).filter(isInLogs));
  const singles = isInLogs(focus - BEFORE_FOCUS) || isInLogs(focus)
    ? Array.from({ length: BEFORE_FOCUS + FROM_FOCUS + 1 }, (_, index) => focus - BEFORE_FOCUS + index)
    : Array.from({ length: COLUMNS }, (_, index) => last - index);
  for (const offset of singles.filter(isInLogs)) if (bounds.size <= COLUMNS) bounds.add(offset);
  return [...bounds].sort((a, b) => a - b);
}

const isWithin = (offset, range) => offset >= range?.[0] && offset < range[1];

/** Return what has become of a log's record. `isAlone` is true if the samples prove that only this log has some. */
function fateOf(offset, log, logs, isAlone) {
  if (offset >= divergesAt(log, logs)) {
    if (hasLost(logs, offset, offset + 1)) return "lost";
    return isAlone && isWithin(offset, log.alone) ? "alone" : "diverged";
  }
  if (offset < logs.highWatermark) return "committed";
  if (isAlone && isWithin(offset, log.alone)) return "alone";
  return isWithin(offset, log.acked) ? "acked" : "uncommitted";
}

/** Return the cells of a log. A label stands above the first cell of each epoch, and of each of the FATES. */
function recordCells(log, logs, runs, isAlone) {
  const remark = (text) => [element("span", { class: "unknown" }, text)];
  if (!log) return remark("not sampled");
  if (log.start === null) return remark(`ends at offset ${log.end}`); // an event has named its end, but no sample its start
  if (log.start === log.end) return remark("empty");
  const epochs = [...new Set([...logs.replicas.values()].flatMap((one) => one.epochs.map(([epoch]) => epoch)))];
  let previous = {};
  return runs.flatMap((run, column) => {
    if (!isWithin(run[0], [log.start, log.end])) return [];
    const epoch = log.epochs.findLast(([, start]) => start <= run[0])?.[0];
    const fate = fateOf(run[0], log, logs, isAlone);
    const labels = [epoch !== previous.epoch && `epoch ${epoch}`, fate !== previous.fate && FATES[fate]];
    previous = { epoch, fate };
    const cell = recordCell(run, column, fate, labels.filter(Boolean).join(", "));
    cell.classList.toggle("round", epochs.filter((other) => other < epoch).length % 2 === 1); // epochs alternate in shape
    return cell;
  });
}

/** Return the cell for the records from `from` up to `to`. */
function recordCell([from, to], column, fate, label) {
  const isFolded = to - from > 1;
  const number = element("b", {}, isFolded ? `${from}…${to - 1}` : `${from}`);
  const attributes = { class: isFolded ? "record folded" : "record", "data-fate": fate };
  const cell = element("span", attributes, label && element("small", {}, label), number);
  cell.classList.toggle("late", column >= COLUMNS - LABEL_COLUMNS); // its label extends to the left
  cell.style.gridColumn = column + 2;
  return cell;
}

function replicaRow(id, role, cells) {
  const name = [element("b", {}, `broker ${id}`), element("small", {}, ROLES[role])];
  const head = element("span", { class: "owner" }, element("i", { class: `token ${role}` }), name);
  return element("div", { class: "replica", "data-role": role }, head, cells);
}

/** Return a row with the records that a replica has removed. Its own row may have others at those offsets by now. */
function truncatedRow(log, logs, runs) {
  const cells = runs.flatMap((run, column) =>
    isWithin(run[0], log.truncated) ? recordCell(run, column, hasLost(logs, ...run) ? "lost" : "removed", "") : [],
  );
  const head = element("span", { class: "owner" }, `✂ truncated${hasLost(logs, ...log.truncated) ? ", lost" : ""}`);
  return element("div", { class: "replica truncated" }, head, cells);
}

/** Return a line across all rows, before the record at `offset`. */
function markLine([kind, text, offset], bounds) {
  const column = bounds.indexOf(offset);
  const classes = `mark at-${kind} ${column > COLUMNS / 2 ? "late" : ""}`;
  const line = element("span", { class: classes }, element("b", {}, `${text} ${offset}`));
  line.style.setProperty("--column", column);
  return line;
}
