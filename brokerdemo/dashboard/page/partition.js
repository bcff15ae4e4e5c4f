// Shows the last offsets of the selected partition's replicas side by side, with the leader epoch of each record.
"use strict";

const OFFSET_ROWS = 9;
const EPOCH_COLOURS = 4;

class PartitionDetail {
  /** `close()` is called when the user closes the panel. */
  constructor(section, close) {
    this.section = section;
    this.title = element("h2", { id: "partition-title" });
    this.table = element("table", { class: "offsets" });
    this.why = element("p", { class: "why" });
    this.znode = element("p", { class: "znode" });
    const closing = button({ class: "quiet", onclick: close }, "Close");
    section.append(element("div", { class: "heading" }, this.title, closing), this.why, this.table, this.znode);
  }

  /** Draw the partition `name`, or hide the panel if there is none. `group` is the selected consumer group. */
  draw(name, values, group) {
    const partition = values[`partition ${name}`];
    this.section.hidden = !partition;
    document.body.classList.toggle("inspecting", Boolean(partition));
    if (!partition) return;
    const [topic, number] = name.split("/");
    const path = `/topics/${topic}/partitions/${number}/state`;
    const logs = logsOf(name, values);
    const why = values[`problems ${name}`]?.why;
    setText(this.title, `Offsets of ${name}`);
    setText(this.why, why ? `No write with acks=all succeeds: ${why}.` : "");
    setText(this.znode, `${path}: ${values[`znode ${path}`]}`);
    const row = (kind, head, cells) => element("tr", { class: kind }, element("th", { scope: "row" }, head), ...cells);
    const mark = (kind, text) => element("tr", { class: kind }, element("td", { colspan: 99 }, text));
    const marksAt = (offset) => [
      offset === group?.offsets[name] && mark("consumed-row", `▲ committed offset ${offset}`),
      offset === logs.stable && mark("watermark-row", `last stable offset ${offset}`),
      offset === logs.highWatermark && mark("watermark-row", `high watermark ${offset}`),
    ];
    const bounds = boundsOf(logs, group?.offsets[name]);
    const rows = bounds.flatMap((from, index) => {
      const to = bounds[index + 1];
      if (to === undefined) return marksAt(from);
      const cells = partition.replicas.map((id) => epochCell(logs.replicas.get(id), logs, from));
      return [...marksAt(from), row("", to - from > 1 ? `${from}–${to - 1}` : `${from}`, cells)];
    });
    const heads = partition.replicas.map((id) => {
      const role = roleOf(id, name, values);
      return element("th", { scope: "col" }, element("i", { class: `token ${role}` }), `broker ${id}`);
    });
    const ends = partition.replicas.map((id) => element("td", {}, `${logs.replicas.get(id)?.end ?? "not seen"}`));
    const parts = [element("tr", {}, element("td"), ...heads), ...rows, row("ends", "log end", ends)];
    this.table.replaceChildren(element("tbody", {}, parts));
  }
}

/** Return the offsets at which the rows begin and end: wherever the logs differ, and then the last single offsets. */
function boundsOf({ replicas, highWatermark, stable }, consumed) {
  const logs = [...replicas.values()];
  if (!logs.length) return [];
  const [first, last] = [Math.min(...logs.map((log) => log.start ?? log.end)), Math.max(...logs.map((log) => log.end))];
  const ofLog = ({ start, end, epochs, truncated = [] }) => [start, end, ...epochs.map(([, at]) => at), ...truncated];
  const bounds = new Set(
    [highWatermark, stable, consumed, ...logs.flatMap(ofLog)].filter((at) => at != null && at >= first),
  );
  for (let offset = last; offset >= first && bounds.size <= OFFSET_ROWS; offset--) bounds.add(offset);
  return [...bounds].sort((a, b) => a - b).slice(-OFFSET_ROWS - 1);
}

/** Return the cell for a log's records from `offset` on, and mark it if the leader has other records there. */
function epochCell(log, logs, offset) {
  const { leader } = logs;
  const has = (one) => offset < one?.end && offset >= (one.start ?? Infinity);
  const epochOf = (one) => one.epochs.findLast(([, start]) => start <= offset)?.[0];
  const wasRemoved = offset >= log?.truncated?.[0] && offset < log.truncated[1];
  const isLost = hasLost(logs, offset, offset + 1);
  // The log has no record there: it never had one, or has truncated it.
  if (!has(log) && !wasRemoved) return element("td");
  if (!has(log)) return element("td", { class: isLost && "was-acked" }, isLost ? "✂ lost" : "✂ removed");
  const epoch = epochOf(log);
  if (epoch === undefined) return element("td", {}, "older");
  // A record of an earlier epoch than the leader's at the same offset is another record, which will be truncated.
  const diverges = has(leader) && epoch < epochOf(leader);
  const text = `${wasRemoved ? "✂ " : ""}${diverges ? "≠ " : ""}epoch ${epoch}`;
  const holdsLost = isLost && offset >= divergesAt(log, logs); // the new leader has other records at these offsets
  const marks = `${diverges ? " diverges" : ""}${holdsLost ? " was-acked" : ""}`;
  return element("td", { class: `epoch-${epoch % EPOCH_COLOURS}${marks}` }, text, holdsLost && ", lost");
}
