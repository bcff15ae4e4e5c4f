// Draws arrows from one broker's column to another: a watch event, and the move of a leader or of a replica.
"use strict";

class Arrows {
  /** `brokers` are the ids of the columns. */
  constructor(brokers) {
    this.brokers = brokers;
    this.box = element("span", { class: "arrows", "aria-hidden": "true" });
  }

  /** Draw `arrows`, each as {kind, label, from, to}. They are replaced only if they differ, so each grows only once. */
  draw(arrows) {
    if (hasChanged(this, arrows)) this.box.replaceChildren(...arrows.flatMap((arrow) => this.create(arrow) ?? []));
  }

  create({ kind, label, from, to }) {
    const [start, end] = [from, to].map((id) => this.brokers.indexOf(id));
    if (start < 0 || end < 0) return null; // that broker was removed
    const [left, right] = [Math.min(start, end), Math.max(start, end)].map((column) => middleOf(column, this.brokers));
    const classes = `arrow of-${kind} ${start < end ? "rightwards" : "leftwards"}`;
    const arrow = element("span", { class: classes }, element("b", {}, label));
    Object.assign(arrow.style, { left, right: `calc(100% - ${right})` });
    return arrow;
  }
}
