// Draws the ensemble of coordination servers: its leader, or the votes while an election is in progress.
//
// The bar in a server shows the length of its history. The longest history wins, and the highest id breaks ties.
"use strict";

const [WIDE, HIGH, NODE, BAR] = [400, 240, 27, 30];

class Ensemble {
  constructor(section) {
    this.count = element("p", { class: "count" });
    this.picture = shape("svg", { viewBox: `0 0 ${WIDE} ${HIGH}`, role: "img" });
    this.box = element("div", { class: "ensemble" }, this.count, this.picture);
    section.append(this.box);
  }

  /** Draw the `server NAME` values. Nothing is drawn for a standalone server. */
  draw(values) {
    const servers = keysOf(values, "server ");
    this.box.hidden = servers.length < 2;
    const links = keysOf(values, "link coordination:")
      .map((ends) => [`coordination:${ends}`.split(" "), values[`link coordination:${ends}`].delay_ms]);
    if (this.box.hidden || !hasChanged(this, valuesOf(values, "server "), links)) return;
    const members = servers.map((name, index) => {
      const angle = (2 * Math.PI * index) / servers.length - Math.PI / 2;
      const at = { x: WIDE / 2 + Math.cos(angle) * 150, y: HIGH / 2 + Math.sin(angle) * 74 };
      return { name, ...values[`server ${name}`], ...at };
    });
    const text = sentence(members);
    setText(this.count, text);
    this.picture.setAttribute("aria-label", text);
    const named = Object.fromEntries(members.map((member) => [member.name, member]));
    const newest = Math.max(...members.filter(isLooking).map((member) => member.zxid ?? 0));
    this.picture.replaceChildren(
      ...members.filter(takesPart).flatMap((member) => arrow(member, named[member.vote ?? member.leader]) ?? []),
      ...links.map(([[from, to], delayMs]) => {
        const d = `M${named[from].x} ${named[from].y}L${named[to].x} ${named[to].y}`;
        return shape("path", { class: delayMs === null ? "cut" : "slow", d });
      }),
      ...members.map((member) => this.node(member, newest)),
    );
  }

  /** Draw one server. Its last zxid comes from its first vote, so it is shown only during an election. */
  node({ name, state, role, observes, zxid, x, y }, newest) {
    const hasHistory = isLooking({ state, role }) && !observes && zxid !== undefined;
    return shape(
      "g",
      { class: `member ${["dead", "paused"].includes(state) ? state : (role ?? state)}`, transform: `translate(${x} ${y})` },
      shape("circle", { r: NODE }),
      observes && shape("text", { class: "note", y: NODE + 15 }, "observer"),
      shape("text", { y: hasHistory ? 5 : 9 }, name.split(":")[1]),
      hasHistory && [
        shape("rect", { class: "room", x: -BAR / 2, y: 10, width: BAR, height: 6 }),
        // Each txn that it lacks shortens the bar by a tenth.
        shape("rect", { x: -BAR / 2, y: 10, width: BAR * Math.max(0.15, 0.9 ** (newest - zxid)), height: 6 }),
      ],
    );
  }
}

const isLooking = (member) => !["dead", "paused"].includes(member.state) && member.role === "looking";
const takesPart = (member) => !["dead", "paused"].includes(member.state) && (member.vote || member.leader);

/** Describe the progress or the result of the election in a sentence. */
function sentence(servers) {
  const members = servers.filter((server) => !server.observes);
  const number = (name) => name.split(":")[1];
  const voters = members.length;
  const leader = members.findLast((member) => member.state === "live" && member.role === "leader");
  // A leader that all others have left, because it is cut off for example, has yet to learn that it no longer leads.
  const isDeserted = voters > 1 && members.every((member) => member === leader || isLooking(member));
  if (leader && !isDeserted) return `Server ${number(leader.name)} leads, epoch ${leader.epoch}`;
  const counts = new Map();
  for (const { vote } of members.filter(isLooking)) if (vote) counts.set(vote, (counts.get(vote) ?? 0) + 1);
  if (!counts.size) return "No leader";
  const [first, ...others] = [...counts].sort((a, b) => b[1] - a[1] || naturally(b[0], a[0]));
  const more = others.map(([name, count]) => `, ${count} for ${number(name)}`).join("");
  return `${first[1]} ${first[1] === 1 ? "vote" : "votes"} for ${number(first[0])}${more} (a quorum is ${Math.floor(voters / 2) + 1})`;
}

/** Draw an arrow from a voter to its candidate, or from a follower to its leader. */
function arrow(from, to) {
  const kind = from.vote ? "vote" : "follows";
  if (!to || (from === to && !from.vote)) return null;
  if (from === to) return shape("path", { class: kind, d: `M${from.x - 9} ${from.y - NODE - 1}c-16 -26 34 -26 18 -1` });
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  const [dx, dy] = [(to.x - from.x) / length, (to.y - from.y) / length];
  const [x, y] = [to.x - dx * (NODE + 5), to.y - dy * (NODE + 5)];
  const head = `M${x - 11 * dx - 6 * dy} ${y - 11 * dy + 6 * dx}L${x} ${y}L${x - 11 * dx + 6 * dy} ${y - 11 * dy - 6 * dx}`;
  const line = `M${from.x + dx * NODE} ${from.y + dy * NODE}L${x} ${y}`;
  return shape("path", { class: kind, d: from.vote ? line + head : line });
}
