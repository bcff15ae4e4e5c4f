// Draws the links that are cut or slow as arcs above the brokers. Healthy links are not drawn.
"use strict";

/** Return an element for each faulty link of a broker. All coordination servers are one end, on the left. */
function linksOf(values, brokers) {
  const column = (end) => (end === "clients" ? brokers.length : /^\d/.test(end) ? brokers.indexOf(Number(end)) : -1);
  const arcs = new Map();
  for (const ends of keysOf(values, "link ")) {
    const [from, to] = ends.split(" ").map(column).sort((a, b) => a - b);
    const link = values[`link ${ends}`];
    if (from !== to && !(arcs.get(`${from} ${to}`)?.delay_ms === null)) arcs.set(`${from} ${to}`, { ...link, from, to });
  }
  const x = (place) => {
    if (place < 0) return "2.6rem";
    if (place === brokers.length) return "calc(100% - 0.3rem)";
    return `calc(var(--names) + (100% - var(--names) - var(--group)) * ${(place + 0.5) / brokers.length})`;
  };
  const parts = [...arcs.values()].map(({ from, to, delay_ms, one_way }) => {
    const text = `${delay_ms === null ? "✕" : duration(delay_ms).replace(/\.0+ /, " ")}${one_way ? " one way" : ""}`;
    const arc = element("span", { class: `link ${delay_ms === null ? "cut" : "slow"}` }, element("b", {}, text));
    const height = `${40 + (50 * (to - from - 1)) / brokers.length}%`;
    Object.assign(arc.style, { left: x(from), width: `calc(${x(to)} - ${x(from)})`, height });
    return arc;
  });
  const has = (place) => [...arcs.values()].some(({ from, to }) => from === place || to === place);
  if (has(-1)) parts.push(element("span", { class: "link-end coordination" }, "coordination"));
  if (has(brokers.length)) parts.push(element("span", { class: "link-end clients" }, "clients"));
  return parts;
}
