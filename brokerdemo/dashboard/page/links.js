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
  // Find the connected components: each broker joins all groups in which it reaches someone.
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
  if (isBroker(other)) return side !== sideOf(Number(other), sides);
  return side > 0 && sides[side].cutFrom.includes(other); // the main side has no label
}

/** Return the labels of the `sides`, and an arc for each other faulty link. */
function linksOf(values, brokers, sides) {
  const links = faultyLinks(values).filter((link) => !isPartOfSplit(link, sides));
  return [...arcsOf(links, brokers), ...sides.slice(1).map((side) => labelOfSide(side, brokers))];
}

/** Return the column of a link's end. The coordination servers share one on the left, and the clients are last. */
function columnOf(end, brokers) {
  if (end === "clients") return brokers.length;
  return isBroker(end) ? brokers.indexOf(Number(end)) : -1;
}

/** Return the middle of a column as a CSS length. */
function middleOf(column, brokers) {
  if (column < 0) return "2.6rem";
  if (column === brokers.length) return "calc(100% - 0.3rem)";
  return `calc(var(--left) + (100% - var(--left) - var(--group)) * ${(column + 0.5) / brokers.length})`;
}

/** Return an arc for each pair of columns with a faulty link, and the names of the ends that are no brokers. */
function arcsOf(links, brokers) {
  const arcs = new Map();
  for (const link of links) {
    const [from, to] = link.ends.map((end) => columnOf(end, brokers)).sort((a, b) => a - b);
    const isDrawnAsCut = arcs.get(`${from} ${to}`)?.delay_ms === null; // a slow link must not replace a cut
    if (from !== to && !isDrawnAsCut) arcs.set(`${from} ${to}`, { ...link, from, to });
  }
  const parts = [...arcs.values()].map(({ from, to, delay_ms, one_way }) => {
    const text = `${delay_ms === null ? "✕" : duration(delay_ms).replace(/\.0+ /, " ")}${one_way ? " one way" : ""}`;
    const arc = element("span", { class: `link ${delay_ms === null ? "cut" : "slow"}` }, element("b", {}, text));
    const [left, right] = [middleOf(from, brokers), middleOf(to, brokers)];
    const height = `${40 + (50 * (to - from - 1)) / brokers.length}%`; // a wider arc passes above a narrower one
    Object.assign(arc.style, { left, width: `calc(${right} - ${left})`, height });
    return arc;
  });
  const has = (column) => [...arcs.values()].some(({ from, to }) => from === column || to === column);
  if (has(-1)) parts.push(element("span", { class: "link-end coordination" }, "coordination"));
  if (has(brokers.length)) parts.push(element("span", { class: "link-end clients" }, "clients"));
  return parts;
}

/** Return the label of a side that is cut off, centred above its first run of adjacent columns. */
function labelOfSide(side, brokers) {
  const first = brokers.findIndex((id) => side.brokers.includes(id));
  const after = brokers.findIndex((id, place) => place > first && !side.brokers.includes(id));
  const last = (after < 0 ? brokers.length : after) - 1;
  const also = side.cutFrom.join(", ").replaceAll(", coordination:", ","); // as in "coordination:1,2"
  const text = also ? `cut off, also from ${also}` : "cut off";
  const label = element("b", { class: "side" }, text);
  label.style.left = `min(${middleOf((first + last) / 2, brokers)}, 100% - ${text.length / 2}ch)`;
  return label;
}
