// Draws the coordination server and its znodes. A changed znode flashes, and the event that changed it is shown above.
//
// The znodes of a partition are not listed: the grid shows their values, and `partition.js` their path.
"use strict";

const WORKERS_WITH_ADDRESS_MAX = 8;
const WORKERS_IN_COMPACT_ROW = 12;

class Znodes {
  constructor(section, act) {
    Object.assign(this, { section, act });
    this.servers = element("ul", { class: "servers", tabindex: -1 });
    this.tree = element("div", { class: "tree scroll", tabindex: 0, role: "group", "aria-label": "Znodes" });
    this.cause = element("span", { class: "cause" });
    this.title = element("span");
    section.append(element("h2", { id: "znodes-title" }, this.title, this.cause));
    const service = element("div", { class: "service" });
    this.ensemble = new Ensemble(service);
    service.append(this.servers);
    section.append(service, element("div", { class: "rows" }, this.tree));
    this.rows = new Map();
  }

  /** Draw the znodes. `causes` has the event behind each one that changed. The buttons act on the `present` values. */
  draw(values, present, causes = {}) {
    this.ensemble.draw(values);
    this.drawServers(values, present);
    // Keep the row of a deleted ephemeral znode, so that its absence is visible.
    const expected = ["/master", "/master_epoch", ...keysOf(values, "broker ").map((id) => `/workers/${id}`)];
    const paths = [...new Set([...expected, ...keysOf(values, "znode /config/").map((name) => `/config/${name}`)])];
    if (hasChanged(this, paths)) this.build(paths);
    const changed = [];
    for (const [path, line] of this.rows) {
      const [value, before] = [values[`znode ${path}`], line.lastChild.textContent];
      line.classList.toggle("gone", value === undefined);
      setText(line.lastChild, value ?? "gone");
      if (before && before !== line.lastChild.textContent && `znode ${path}` in causes) changed.push(path);
    }
    if (!changed.length) return;
    if (still.matches) for (const line of this.rows.values()) line.classList.remove("lit");
    setText(this.cause, causes[`znode ${changed[0]}`].replaceAll("_", " "));
    light([this.cause, ...changed.map((path) => this.rows.get(path))]);
  }

  /** Create a row for each path, under a heading for its parent. */
  build(paths) {
    this.rows.clear();
    const lines = [];
    let group = null;
    for (const path of paths) {
      const [parent, name] = split(path);
      if (parent !== group && parent) lines.push(element("p", { class: "parent" }, parent));
      group = parent;
      const parts = [element("span", { class: "path" }, name), element("span", { class: "value" })];
      lines.push(element("p", { class: parent.startsWith("/config") ? "child wide" : parent && "child" }, parts));
      this.rows.set(path, lines.at(-1));
    }
    this.tree.replaceChildren(...lines);
    const workers = paths.filter((path) => path.startsWith("/workers/")).length;
    const isCompact = workers > WORKERS_WITH_ADDRESS_MAX;
    this.tree.classList.toggle("compact", isCompact);
    // The panel has room for /master and all of /workers. Only the settings may have to scroll.
    const needed = 1 + (isCompact ? Math.ceil(workers / WORKERS_IN_COMPACT_ROW) : 1 + Math.ceil(workers / 2));
    const settings = lines.length - lines.findLastIndex((line) => line.matches(".child:not(.wide)")) - 1;
    this.section.style.setProperty("--needed", needed);
    this.section.style.setProperty("--rows", needed + settings);
  }

  /** Draw each server's state in `values`, and its buttons, which act on the `present` state. */
  drawServers(values, present) {
    const names = keysOf(values, "server ");
    setText(this.title, names.length > 1 ? "Coordination servers" : "Coordination server");
    fill(this.servers, names, (row, name) => {
      const [shown, { state = "dead" } = {}] = [values[`server ${name}`], present[`server ${name}`]];
      if (!row.firstChild) row.append(element("span", { class: "state" }), element("span", { class: "signals" }));
      row.className = `server ${shown.state}`;
      setText(row.firstChild, `${names.length > 1 ? `${name.split(":")[1]}: ` : ""}${stateOf(shown)}`);
      const label = name.replace("coordination", "coordination server");
      const isEnabled = state !== "dead" && present.cluster?.state === "up";
      if (this.act) drawButtons(row.lastChild, label, signalsFor(state), (verb) => this.act(verb, name), isEnabled);
    });
  }
}

/** Return the word for a server's state. For a live member of an ensemble, that is its role. */
function stateOf({ state, role }) {
  if (state === "paused") return "hangs";
  return state === "live" && role ? role : state;
}

/** Make these elements flash, even if they are still flashing. */
function light(nodes) {
  for (const node of nodes) node.classList.remove("lit");
  void document.body.offsetWidth; // force one reflow, which restarts the animations
  for (const node of nodes) node.classList.add("lit");
}

/** Split a path into its parent and its name. */
function split(path) {
  const at = path.lastIndexOf("/");
  return at === 0 ? ["", path] : [path.slice(0, at), path.slice(at + 1)];
}
