// Draws what the prober experiences: each acknowledged write is a dot.
"use strict";

const LIVE_WINDOW_MS = 20_000;
const NEWS_EVERY_MS = 250;
const LABEL_HEIGHT = 14; // in pixels; if rows are lower, only some of them are labelled
const WAIT_MIN_MS = 15; // shorter waits are normal and are not highlighted

/** A chart with a row for each partition of the prober. A red line before a dot shows how long that write waited. */
class Writes {
  constructor(section) {
    this.rate = element("span", { class: "figure" });
    this.records = shape("svg", { role: "img", "aria-label": "Acknowledged records over time" });
    this.hand = element("i", { class: "hand" });
    this.drawing = element("div", { class: "writes" }, this.records, this.hand);
    this.names = element("div", { class: "names" });
    this.chart = element("div", { class: "chart" }, this.names, this.drawing);
    this.axis = element("p", { class: "axis" }, element("span"), element("span"));
    this.section = section;
    const title = element("h2", { id: "writes-title" }, "The prober's writes", this.rate);
    const about = "The prober is a built-in client that measures outages. It writes to its own topic, with acks=all.";
    section.append(title, element("p", { class: "about" }, about), this.chart, this.axis);
  }

  /** Draw the last seconds of a running cluster. The chart scrolls left until the next call. */
  drawLive({ topic, partitions, since_ms: startMs }, nowMs) {
    const counted = partitions.flat().filter(([, acked]) => startMs + acked > nowMs - 3000);
    setText(this.rate, `${Math.round(sum(counted.map(([, , records]) => records)) / 3)} per second`);
    // Scale the threshold to this machine's usual latency. An entry with 0 records is a pending write.
    const waits = partitions.flat().flatMap(([due, acked, records]) => (records ? [acked - due] : []));
    const usualMs = waits.sort((a, b) => a - b)[waits.length >> 2] ?? 0; // the lower quartile
    const labels = [`${LIVE_WINDOW_MS / 1000} s ago`, "now"];
    const toMs = nowMs - startMs;
    const longMs = Math.max(WAIT_MIN_MS, 5 * usualMs);
    const width = this.draw(topic, partitions, [toMs - LIVE_WINDOW_MS, toMs], longMs, labels);
    this.hand.hidden = true;
    this.drawn = null; // so that a replay draws its own chart again
    if (still.matches) return;
    const way = (width * NEWS_EVERY_MS) / LIVE_WINDOW_MS;
    this.records.animate([{ transform: "none" }, { transform: `translateX(-${way}px)` }], {
      duration: NEWS_EVERY_MS,
      fill: "forwards",
    });
  }

  /** Draw the writes around a fault, hiding everything later than `ms` after it, so that waits grow during playback. */
  drawFault({ t0_ms, topic, acks: partitions, waited_ms }, ms, endMs) {
    if (hasChanged(this, t0_ms, endMs, this.drawing.clientWidth, this.drawing.clientHeight)) {
      this.records.getAnimations().forEach((animation) => animation.cancel());
      const longMs = Math.max(WAIT_MIN_MS, endMs / 10);
      this.faultWidth = this.draw(topic, partitions, [-endMs / 40, endMs], longMs, ["fault", duration(endMs)]);
    }
    setText(this.rate, waited_ms !== null && ms >= waited_ms ? `longest wait ${duration(waited_ms)}` : "");
    this.hand.hidden = false;
    // The chart begins a fortieth of its range before the fault.
    const share = Math.min(1, (ms + endMs / 40) / (endMs * 1.025));
    this.hand.style.transform = `translateX(${this.faultWidth * share}px)`;
  }

  /** Draw each partition's [due_ms, acked_ms, records] between two times. Waits of at least `longMs` are red.
   * Returns the width in pixels. */
  draw(topic, partitions, [fromMs, toMs], longMs, labels) {
    this.section.hidden = partitions.length === 0; // the cluster runs without load
    if (!this.chart.offsetParent) return 0;
    this.drawNames(topic, partitions.length);
    const { width, height } = this.drawing.getBoundingClientRect();
    const rowHeight = height / Math.max(1, partitions.length);
    const x = (ms) => ((ms - fromMs) / (toMs - fromMs)) * width;
    const isAroundFault = fromMs < 0; // times then count from the fault, and the chart begins shortly before it
    const size = Math.max(1.5, Math.min(4.5, rowHeight / 5, isAroundFault ? 4.5 : width / 200)); // a dot's radius
    let [rows, dots, waits] = ["", "", ""];
    partitions.forEach((acks, row) => {
      const y = ((row + 0.5) * rowHeight).toFixed(1);
      rows += `M0 ${y}H${width}`;
      let dotX = -Infinity;
      for (const [since, acked, records] of acks) {
        if (acked < fromMs) continue;
        const due = isAroundFault ? Math.max(since, 0) : since; // count an outage from the fault at the earliest
        // A pending write has no dot, and neither has one that the previous dot hides.
        if (records && x(acked) - dotX >= size / 2) {
          dotX = x(acked);
          dots += `M${dotX.toFixed(1)} ${y}h0`;
        }
        if (acked - due < longMs) continue;
        waits += `M${Math.max(0, x(due)).toFixed(1)} ${y}H${x(acked).toFixed(1)}`;
      }
    });
    this.records.replaceChildren(
      shape("path", { class: "row", d: rows }),
      shape("path", { class: "wait", d: waits, "stroke-width": size * 1.6 }),
      shape("path", { class: "ack", d: dots, "stroke-width": size * 2 }),
    );
    setText(this.axis.firstChild, labels[0]);
    setText(this.axis.lastChild, labels[1]);
    return width;
  }

  /** Label the rows with their partitions. */
  drawNames(topic, rows) {
    const every = Math.ceil((LABEL_HEIGHT * rows) / (this.drawing.clientHeight || 1));
    const names = Array.from({ length: rows }, (_, row) => (row % every ? "" : `${topic}/${row}`));
    if (hasChanged(this.names, names)) this.names.replaceChildren(...names.map((name) => element("span", {}, name)));
  }
}
