// Shows what the latest fault or restart has meant for the user's clients, and a banner if records are lost.
"use strict";

const CLOSED_MAX = 200; // the number of closed banners that the browser remembers

class Answers {
  /** `redraw()` follows the closing of the banner. */
  constructor(line, banner, redraw) {
    Object.assign(this, { line, banner });
    // The banners that the user has closed, also before a reload. A further loss opens a new one.
    this.closed = new Set(stored("closed banners")?.split("\n"));
    const close = () => {
      for (const fault of this.harmful) this.closed.add(harmKey(fault));
      stored("closed banners", [...this.closed].slice(-CLOSED_MAX).join("\n"));
      redraw();
    };
    this.text = element("p");
    banner.append(this.text, button({ "aria-label": "Close the banner", onclick: close }, "Close"));
  }

  /** Return the loss of a `fault` as a title, unless it has none or the user has closed its banner. */
  lossOf(fault) {
    return fault?.harm && !this.closed.has(harmKey(fault)) ? fault.harm_title : undefined;
  }

  /** Draw the banner for these `faults`, oldest first. */
  drawBanner(faults) {
    this.harmful = faults.filter((fault) => this.lossOf(fault));
    // The latest fault that has a count of lost records comes first, and else the latest with any harm.
    const alarm = this.harmful.findLast(({ lost }) => lost) ?? this.harmful.at(-1);
    this.banner.hidden = !alarm;
    if (alarm) setFittedText(this.text, `${alarm.harm}, after ${nameWithId(alarm)}`);
    // The grid counts the lost records of the latest fault, for as long as the banner reports them.
    this.lostSinceMs = this.harmful.includes(faults.at(-1)) ? faults.at(-1).t_ms : Infinity;
  }

  /** Draw the line for a `fault`, or leave it empty without one. */
  drawLine(fault) {
    const parts = (fault?.answers ?? []).map(([text, role]) => element("span", { class: role }, `${text} `));
    const content = element("span", {}, parts.length > 0 && element("i", {}, `After ${nameWithId(fault)}: `), parts);
    if (this.line.textContent === content.textContent) return;
    this.line.replaceChildren(content);
    fit(this.line);
  }
}

/** Draw a row for each broker of a restart or of a pause by another program, or else hide the section. */
function drawStop(section, stop) {
  section.hidden = !stop?.table;
  if (section.hidden || section.drawn === stop) return;
  section.drawn = stop;
  // The heading names the action, so its column is left out.
  const row = ([broker, , ...others], index) =>
    element("tr", {}, ...[broker, ...others].map((text) => element(index ? "td" : "th", {}, text)));
  section.replaceChildren(
    element("h2", { id: "stop-title" }, nameWithId(stop)),
    element("div", { tabindex: 0, role: "group", "aria-label": "Brokers" }, element("table", {}, stop.table.map(row))),
  );
}

const nameWithId = (fault) => `${fault.name} (${fault.faults[0]})`;
const harmKey = (fault) => `${fault.t_ms} ${fault.harm}`;
