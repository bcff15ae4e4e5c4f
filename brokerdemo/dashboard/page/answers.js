// Shows what an incident has meant for the user's clients: a line of answers, a table of its stops, and a banner if
// records are lost.
"use strict";

const CLOSED_MAX = 200; // the number of closed banners that the browser remembers

class Answers {
  /** `redraw()` follows the closing of the banner. */
  constructor(line, table, banner, redraw) {
    Object.assign(this, { line, table, banner });
    // The banners that the user has closed, also before a reload. A further loss opens a new one.
    this.closed = new Set(stored("closed banners")?.split("\n"));
    const close = () => {
      for (const incident of this.harmful) this.closed.add(harmKey(incident));
      stored("closed banners", [...this.closed].slice(-CLOSED_MAX).join("\n"));
      redraw();
    };
    this.text = element("p", {}, element("span"));
    banner.append(this.text, button({ "aria-label": "Close the banner", onclick: close }, "Close"));
  }

  /** Draw the banner for these `incidents`, oldest first. If the `current` one is in it, the headline has the same
   * total as its `loss`, and the grid counts the records that were lost since `lostSinceMs`. */
  drawBanner(incidents, current) {
    const harmful = (this.harmful = incidents.filter((one) => one.harm && !this.closed.has(harmKey(one))));
    const counted = harmful.filter(({ lost }) => lost);
    const count = `${counted.every((one) => one.is_exact) ? "" : "Up to "}${sum(counted.map(({ lost }) => lost))}`;
    const total = counted.length > 1 && `${count} acknowledged records are lost`;
    const parts = harmful.map(({ harm, lost, name }) => `${total && lost ? lost : `${harm},`} after ${name}`).reverse();
    this.loss = harmful.includes(current) && (total ? `${total}.` : current.harm_title);
    this.lostSinceMs = this.loss ? harmful[0].t_ms : Infinity;
    this.banner.hidden = !harmful.length;
    if (!hasChanged(this.text, total, parts)) return;
    const spans = parts.map((part, index) => element("span", {}, index > 0 && "; ", part));
    this.text.firstChild.replaceChildren(total ? `${total}: ` : "", ...spans);
    this.fit();
  }

  /** Draw the answers and the table of an `incident`, or nothing without one. */
  draw(incident) {
    const { name, answers = [], table } = incident ?? {};
    if (!hasChanged(this.line, name, answers, table)) return;
    const parts = answers.map(([text, role]) => element("span", { class: role }, `${text} `));
    this.line.replaceChildren(element("span", {}, parts.length > 0 && element("i", {}, `After ${name}: `), parts));
    this.line.title = this.line.textContent;
    const row = (cells, index) => element("tr", {}, cells.map((text) => element(index ? "td" : "th", {}, text)));
    this.table.hidden = !table;
    setText(this.table.querySelector("h2"), name ?? "");
    this.table.querySelector("table").replaceChildren(...(table ?? []).map(row));
    this.fit();
  }

  /** Leave out the last answers and the oldest losses, if they do not all fit. */
  fit() {
    for (const box of [this.line, this.text]) fit(box, [...box.querySelectorAll("span > span")].slice(1).reverse());
  }
}

const harmKey = (incident) => `${incident.t_ms} ${incident.harm}`;
