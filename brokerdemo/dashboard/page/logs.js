// Draws a replica as a log: its records, the partition's high watermark, and a group's committed offset.
//
// All logs of a partition have one scale, which magnifies the offsets near the high watermark. Otherwise a follower
// that is 50 records behind would look like its leader in a log of 10,000.
"use strict";

const COMMITTED_SHARE_MAX = 0.72; // the rest of the frame is for records above the high watermark
const HALF_LENGTH_RECORDS = 50; // a log of this many records has half of that length

/** Return what is known about a partition's logs: `replicas` by broker, the `highWatermark`, the `stable` offset,
 * and the ranges of acknowledged records that are `lost`. */
function logsOf(name, values) {
  const { leader, replicas: brokers } = values[`partition ${name}`];
  const replicas = new Map();
  for (const id of brokers) {
    if (!values[`log ${name} ${id}`]) continue;
    const [start, end, highWatermark, epochs] = values[`log ${name} ${id}`];
    const [truncated, writes] = [values[`truncated ${name} ${id}`], values[`writes ${name} ${id}`]];
    // The acknowledged records above its high watermark, and those of them that no other sample has, as [from, to].
    const acked = writes?.acked ? [highWatermark, highWatermark + writes.acked] : undefined;
    const alone = writes?.only_here ? [acked[1] - writes.only_here, acked[1]] : undefined;
    replicas.set(id, { start, end, highWatermark, epochs, truncated, acked, alone });
  }
  const highWatermark = highWatermarkOf(values[`partition ${name}`], replicas);
  const [stable, lost = []] = [values[`stable ${name} ${leader}`], values[`lost ${name}`]];
  return { replicas, highWatermark, stable, lost, leader: replicas.get(leader) };
}

/** Return the highest offset that is known to be committed, or undefined. Each replica's own value is a lower limit.
 *
 * Example: a new replica is sampled while it is empty, copies the log, and is elected. Its value is 0 until it serves,
 * and may then still be a fetch behind that of the old leader. */
function highWatermarkOf({ leader, serving, isr }, replicas) {
  const [logs, own] = [[...replicas.values()], replicas.get(leader)];
  if (!isr.some((id) => replicas.has(id))) return undefined; // the others may be far behind
  if (!serving || !own) return Math.max(...logs.map((log) => log.highWatermark));
  // After an unclean election, the leader lacks records that were committed, and the high watermark does fall.
  return Math.max(...logs.map((log) => Math.min(log.highWatermark, own.end, divergesAt(log, { leader: own }))));
}

/** Return a function that maps an offset to a share of the frame. */
function scaleOf({ replicas, highWatermark }) {
  const start = Math.min(highWatermark, ...[...replicas.values()].map((log) => log.start ?? highWatermark));
  const size = highWatermark - start;
  const length = (COMMITTED_SHARE_MAX * size) / (size + HALF_LENGTH_RECORDS);
  // This maps a distance from the high watermark to [0, 1). The first few records get most of that range.
  const magnified = (records) => records / (records + Math.max(20, size / 50));
  return (offset) => {
    if (offset >= highWatermark) return length + (1 - length) * magnified(offset - highWatermark);
    // Below the high watermark, the scale is half linear and half magnified.
    const behind = Math.min(size, highWatermark - offset);
    return size ? length * (1 - behind / size / 2 - magnified(behind) / magnified(size) / 2) : 0;
  };
}

/** Return the offset from which a deposed leader has other records than its successor, or Infinity. */
function divergesAt(log, { leader }) {
  const lastEpoch = log.epochs.at(-1)?.[0] ?? Infinity;
  return leader?.epochs.find(([epoch]) => epoch > lastEpoch)?.[1] ?? Infinity;
}

/** Return true if some of the offsets from `from` up to `to` were acknowledged, and are lost. */
const hasLost = ({ lost }, from, to) => lost.some((range) => Math.max(from, range.from) < Math.min(to, range.to));

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const offsetText = (offset) => (offset < 1e6 ? `${offset}` : compact.format(offset));

class Log {
  constructor() {
    const names = ["committed", "undecided", "uncommitted", "watermark", "reread", "unconsumed", "consumed", "removed"];
    for (const name of names) this[name] = element("i", { class: name, hidden: true });
    this.end = element("b", { class: "end" });
    this.frame = element("span", { class: "log" }, ...names.map((name) => this[name]), this.end);
  }

  /** Draw one of a partition's `logs`, the offset up to which a group has `consumed`, and the range that it has
   * `reread`. Each may be undefined. */
  draw(log, logs, scale, { consumed, reread = [] }) {
    // A comparison with undefined is false, which hides each part for which a value is missing.
    const committed = log && Math.min(log.end, logs.highWatermark, divergesAt(log, logs));
    const place = (part, isShown, from, to) => {
      part.hidden = !isShown || logs.highWatermark === undefined; // the scale depends on that
      if (part.hidden) return;
      part.style.left = `${(100 * scale(from)).toFixed(1)}%`;
      if (to !== undefined) part.style.width = `${(100 * (scale(to) - scale(from))).toFixed(1)}%`;
    };
    place(this.committed, committed > (log?.start ?? 0), log?.start ?? -Infinity, committed);
    place(this.undecided, logs.stable < committed, logs.stable, committed);
    place(this.uncommitted, log?.end > committed, committed, log?.end);
    const isLost = log && hasLost(logs, divergesAt(log, logs), log.end);
    this.uncommitted.dataset.writes = isLost ? "lost" : log?.acked ? "acked" : "";
    place(this.watermark, log, logs.highWatermark);
    place(this.reread, log && reread.length, ...reread);
    place(this.unconsumed, log && consumed < logs.highWatermark, consumed, logs.highWatermark);
    place(this.consumed, log && consumed !== undefined, consumed);
    place(this.end, log, log?.end);
    this.end.style.translate = `-${this.end.style.left}`; // keeps the number within the frame
    this.removed.hidden = !log?.truncated;
    this.removed.classList.toggle("was-acked", Boolean(log?.truncated) && hasLost(logs, ...log.truncated));
    setText(this.removed, log?.truncated ? `✂ ${log.truncated[1] - log.truncated[0]}` : "");
    setText(this.end, log ? offsetText(log.end) : "");
  }
}
