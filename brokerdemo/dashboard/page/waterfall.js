// Draws all recoveries on one time axis, so that a crash can be compared with a hang. Their replays have the stages.
"use strict";

const PHASES = { detected: "detection", recovered: "recovery" };

class Waterfall {
  /** `choose(id)` is called when the user selects a fault to replay. */
  constructor(section, choose) {
    this.choose = choose;
    this.list = element("ol");
    this.section = section;
    this.legend = element(
      "span",
      { class: "legend", "aria-hidden": "true" },
      Object.entries(PHASES).map(([name, text]) => element("span", {}, element("i", { class: `stage ${name}` }), text)),
    );
    this.moments = element("p", { class: "moments" });
    const rows = element("div", { class: "rows" }, this.list);
    section.append(element("h2", { id: "faults-title" }, "Time to recover", this.legend), this.moments, rows);
  }

  /** Draw the faults, newest first, and the moments of the one whose replay is `chosen`, or else of the newest. */
  draw(values, chosen) {
    const faults = keysOf(values, "fault ").map((id) => ({ id, ...values[`fault ${id}`] }));
    const now = JSON.stringify([faults, chosen]);
    if (now === this.drawn) return;
    this.drawn = now;
    this.section.hidden = !faults.length;
    this.legend.hidden = !faults.some((fault) => fault.stages.length);
    const longestMs = Math.max(1, ...faults.map((fault) => fault.total_ms));
    faults.sort((a, b) => b.t_ms - a.t_ms);
    const { moments = [] } = faults.find((fault) => fault.id === chosen) ?? faults[0] ?? {};
    this.section.style.setProperty("--moments", moments.length);
    this.section.style.setProperty("--rows", faults.length);
    this.moments.replaceChildren(
      ...moments.map(([name, when]) => element("span", {}, `${name}: `, element("b", {}, when))),
    );
    this.list.replaceChildren(...faults.map((fault) => this.row(fault, fault.id === chosen, longestMs)));
  }

  /** Create a fault's row. That of the open replay does not give its loss away. */
  row(fault, isChosen, longestMs) {
    const lost = fault.lost && !isChosen ? `${fault.is_loss_exact ? "" : "up to "}${fault.lost} lost` : "";
    const name = `${fault.run ? `run ${fault.run}: ` : ""}${fault.name}`;
    const bar = fault.stages.map((stage) => {
      const part = element("i", { class: `stage ${stage.name === "detected" ? "detected" : "recovered"}` });
      part.style.width = `${((stage.to_ms - stage.from_ms) / longestMs) * 100}%`;
      return part;
    });
    const attributes = {
      "aria-current": isChosen && "true",
      "aria-label": `${name}, ${fault.outcome}${lost && `, ${lost}`}: slow motion`,
      disabled: !fault.complete,
      onclick: () => this.choose(fault.id),
    };
    const cells = { name: `${name} (${fault.faults[0]})`, took: fault.outcome, bar, lost };
    const parts = Object.entries(cells).map(([kind, content]) => element("span", { class: `row-${kind}` }, content));
    return element("li", {}, button(attributes, ...parts));
  }
}
