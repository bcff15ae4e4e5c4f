// Draws the network's faults above the brokers: a split as a dividing line, and each other cut or slow link as an arc.
"use strict";

const isBroker = (end) => /^\d/.test(end);

/** Return the faulty links as {ends, delay_ms, one_way}. */
function faultyLinks(values) {
  return keysOf(values, "link ").map((name) => ({ ...values[`link ${name}`], ends: name.split(" ") }));
}

/** Return the sides of a split, as {brokers, cutFrom}, or none if all running brokers are still connected.
 *
 * No link between two sides works in either direction. `cutFrom` has the coordination servers and clients that no
 * broker of the side reaches. The first side is the main one: it has the fewest of those, and then the most brokers. */
function sidesOf(values, brokers) {
  const cuts = faultyLinks(values).filter((link) => link.delay_ms === null && !link.one_way);
  if (!cuts.length) return [];
  const names = new Set(cuts.flatMap(({ ends: [a, b] }) => [`${a} ${b}`, `${b} ${a}`]));
  const isCut = (a, b) => names.has(`${a} ${b}`);
  let groups = [];
  for (const id of brokers.filter((id) => values[`broker ${id}`].state !== "dead")) {
    const reached = groups.filter((group) => group.some((other) => !isCut(id, other)));
    groups = [...groups.filter((group) => !reached.includes(group)), [...reached.flat(), id]];
  }
  if (groups.length < 2) return [];
  const others = [...new Set(cuts.flatMap((link) => link.ends))].filter((end) => !isBroker(end)).sort(naturally);
  return groups
    .map((ids) => ({ brokers: ids, cutFrom: others.filter((end) => ids.every((id) => isCut(id, end))) }))
    .sort((a, b) => a.cutFrom.length - b.cutFrom.length || b.brokers.length - a.brokers.length);
}

/** Return the number of a broker's side. A dead broker is drawn on the main side, which is number 0. */
const sideOf = (id, sides) =>
  Math.max(
    0,
    sides.findIndex((side) => side.brokers.includes(id)),
  );

/** Return true if the dividing lines of these `sides` and their labels already show a link. */
function isPartOfSplit({ ends: [broker, other], delay_ms }, sides) {
  if (!sides.length || delay_ms !== null || !isBroker(broker)) return false;
  const side = sideOf(Number(broker), sides);
  return isBroker(other) ? side !== sideOf(Number(other), sides) : side > 0 && sides[side].cutFrom.includes(other);
}

/** Return the labels of the `sides`, and an arc for each other faulty link. All coordination servers are one end. */
function linksOf(values, brokers, sides) {
  const column = (end) => (end === "clients" ? brokers.length : isBroker(end) ? brokers.indexOf(Number(end)) : -1);
  const arcs = new Map();
  for (const link of faultyLinks(values).filter((link) => !isPartOfSplit(link, sides))) {
    const [from, to] = link.ends.map(column).sort((a, b) => a - b);
    if (from !== to && !(arcs.get(`${from} ${to}`)?.delay_ms === null))
      arcs.set(`${from} ${to}`, { ...link, from, to });
  }
  const x = (place) => {
    if (place < 0) return "2.6rem";
    if (place === brokers.length) return "calc(100% - 0.3rem)";
    return `calc(var(--left) + (100% - var(--left) - var(--group)) * ${(place + 0.5) / brokers.length})`;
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
  for (const side of sides.slice(1)) {
    // The label is centred above the side's first run of adjacent columns.
    const first = brokers.findIndex((id) => side.brokers.includes(id));
    const after = brokers.findIndex((id, place) => place > first && !side.brokers.includes(id));
    const also = side.cutFrom.join(", ").replaceAll(", coordination:", ",");
    const text = also ? `cut off, also from ${also}` : "cut off";
    const label = element("b", { class: "side" }, text);
    const last = (after < 0 ? brokers.length : after) - 1;
    label.style.left = `min(${x((first + last) / 2)}, 100% - ${text.length / 2}ch)`;
    parts.push(label);
  }
  return parts;
}
