// Draws the coordination server and its znodes. A changed znode flashes, and the event that changed it is shown above.
//
// The znodes of a partition are not listed: the grid shows their values, and `partition.js` their path.
"use strict";

const WORKERS_WITH_ADDRESS_MAX = 8;

class Znodes {
  constructor(section, act) {
    this.act = act;
    this.servers = element("div", { class: "servers" });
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
    if (`${paths}` !== `${[...this.rows.keys()]}`) this.build(paths);
    let cause = null;
    for (const path of paths) {
      const row = this.rows.get(path);
      const value = values[`znode ${path}`];
      row.line.classList.toggle("gone", value === undefined);
      row.changed = false;
      if (row.value === value) continue;
      const isNew = row.value === null;
      row.value = value;
      setText(row.text, value ?? "gone");
      row.changed = !isNew && `znode ${path}` in causes;
      if (!row.changed) continue;
      cause ??= causes[`znode ${path}`];
    }
    if (!cause) return;
    if (still.matches) for (const row of this.rows.values()) row.line.classList.toggle("lit", row.changed);
    setText(this.cause, cause.replaceAll("_", " "));
    light([this.cause, ...[...this.rows.values()].filter((row) => row.changed).map((row) => row.line)]);
  }

  /** Create a row for each path, under a heading for its parent. A row's `value` is null until it is first drawn. */
  build(paths) {
    this.rows.clear();
    const lines = [];
    let group = null;
    for (const path of paths) {
      const [parent, name] = split(path);
      if (parent !== group && parent) lines.push(element("p", { class: "parent" }, parent));
      group = parent;
      const row = { text: element("span", { class: "value" }), value: null };
      row.line = element(
        "p",
        { class: parent.startsWith("/config") ? "child wide" : parent && "child" },
        element("span", { class: "path" }, name),
        row.text,
      );
      this.rows.set(path, row);
      lines.push(row.line);
    }
    this.tree.replaceChildren(...lines);
    const isCompact = paths.filter((path) => path.startsWith("/workers/")).length > WORKERS_WITH_ADDRESS_MAX;
    this.tree.classList.toggle("compact", isCompact);
    const share = (line) => (isCompact && line.matches(".child") ? 0 : 0.5); // short lines share a row
    const heights = lines.map((line) => (line.matches(".parent, .wide") ? 1 : share(line)));
    this.tree.parentNode.style.setProperty("--rows", Math.ceil(heights.reduce((sum, height) => sum + height)));
  }

  /** Draw each server's state in `values`, and its buttons, which act on the `present` state. */
  drawServers(values, present) {
    const names = keysOf(values, "server ");
    const isUp = present.cluster?.state === "up";
    setText(this.title, names.length > 1 ? "Coordination servers" : "Coordination server");
    const states = names.map((name) => [name, stateOf(values[`server ${name}`]), present[`server ${name}`]?.state]);
    const now = JSON.stringify([isUp, states]);
    if (this.drawnServers === now) return;
    this.drawnServers = now;
    this.servers.replaceChildren(
      ...names.map((name) => {
        const state = present[`server ${name}`]?.state ?? "dead";
        const choice = (verb, text) => {
          const [disabled, onclick] = [state === "dead" || !isUp, () => this.act(verb, name)];
          return button({ class: verb, disabled, "aria-label": `${text} ${targetName(name)}`, onclick }, text);
        };
        const number = names.length > 1 ? `${name.split(":")[1]}: ` : "";
        const process = state === "paused" ? choice("resume", "Resume") : choice("pause", "Pause");
        return element(
          "div",
          { class: `server ${values[`server ${name}`].state}` },
          element("span", { class: "state" }, number, stateOf(values[`server ${name}`])),
          this.act && [choice("kill", "Kill"), process],
        );
      }),
    );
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
