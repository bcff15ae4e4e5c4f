// Assembles the page. The same code draws the live state and any moment of a replay.
//
// A report embeds its data in the element `recording`. Without that element, the page connects to its server.
"use strict";

const at = (id) => document.getElementById(id);
const recording = JSON.parse(at("recording")?.textContent ?? null);

const VERDICT_MS = 2400; // how long the result of a fault is shown before its replay
const LAST_STEP_MS = 6000; // how long a finished replay stays before the page returns to the live view

const SAMPLED = /^(log|truncated|group|producer|demo) /; // the keys of values that change with each record

const present = { values: {}, acks: { partitions: [], since_ms: 0 }, clockMs: 0 };
let connected = false;
let opened = null; // by fault: how many of its acts predate this page or were played automatically
let upcoming = null; // {id, timer} of the replay that is about to start
let awaited = null; // the fault whose replay should start as soon as it is complete
let notice = null; // a {title, detail} that replaces the headline for a few seconds
let selected = null; // the name of the partition whose offsets are shown
let undrawn = null; // what has changed since the last redraw of the live view

const live = recording ? null : new Live({ heard, connected: drawConnection });
const command = live?.token ? act : null; // without a token the page is read-only
const brokers = new Brokers(at("brokers"), command, (name) => select(name === selected ? null : name));
const partition = new PartitionDetail(at("partition"), () => select(null));
const clients = new Clients(at("clients"), command, redraw);
const znodes = new Znodes(at("znodes"), command);
const writes = new Writes(at("writes"));
const waterfall = new Waterfall(at("faults"), watch);
const player = new Player(at("track"), at("controls"), {
  show: drawMoment,
  leave: live && leave,
  save: live && "report.html",
  ended: (id) => predict.compare(id, faultOf(id).questions, leaveSoon),
});
const predict = new Predict();

/** Return the current time on the clock that events use. */
const nowMs = () => performance.now() + present.clockMs;
const faultOf = (id) => present.values[`fault ${id}`];

/** Draw the brokers, the partitions and the clients. If `onlySampled`, nothing but logs and clients has changed. */
function drawCluster(values, atMs, { first, onlySampled } = {}) {
  const group = clients.chosen(values);
  if (onlySampled && (group === undefined) === (brokers.group === undefined)) brokers.drawLogs(values, group);
  else brokers.draw(values, atMs, { group, selected, first });
  partition.draw(selected, values, values[`group ${group}`]);
  clients.draw(values, (id) => faultOf(player.open ? player.replay.fault : id)?.name ?? id);
}

function select(name) {
  selected = name;
  redraw();
}

function redraw() {
  if (player.open) player.redraw();
  else drawPresent();
}

// ---- the live view --------------------------------------------------------------------------------------------------

function heard(message) {
  present.clockMs = message.now_ms - performance.now();
  const before = present.values.cluster;
  if (message.values) present.values = message.values;
  apply(present.values, message.changes ?? {});
  if (message.acks) present.acks = message.acks;
  opened ??= new Map(keysOf(present.values, "fault ").map((id) => [id, faultOf(id).acts]));
  const now = present.values.cluster;
  if (before && now?.started_ms !== before.started_ms) {
    opened.clear(); // a new cluster numbers its faults from the start
    predict.answers.clear();
    interrupt();
  } else if (before && now.state !== before.state) interrupt();
  for (const id of keysOf({ ...message.values, ...message.changes }, "fault ")) if (faultOf(id)) heardOf(id);
  drawSoon(message);
}

/** Draw what a message has changed in the next frame. Messages that arrive until then share that redraw. */
function drawSoon({ values, changes = {}, causes, acks }) {
  if (!undrawn) requestAnimationFrame(drawUndrawn);
  undrawn ??= { causes: {} };
  undrawn.state ||= Boolean(values) || Object.keys(changes).some((key) => key !== "headline" && !SAMPLED.test(key));
  undrawn.sampled ||= Object.keys(changes).some((key) => SAMPLED.test(key));
  undrawn.acks ||= Boolean(acks);
  Object.assign(undrawn.causes, causes);
}

function drawUndrawn() {
  const { state, sampled, acks, causes } = undrawn;
  undrawn = null;
  if (player.open) return waterfall.draw(present.values, player.replay.fault);
  if (acks) drawWrites(); // first, because it measures the layout, which the other parts would invalidate
  if (state) return drawPresent(causes);
  if (sampled) drawCluster(present.values, nowMs(), { onlySampled: true });
  if (connected) drawHeadline(notice ?? present.values.headline ?? {});
}

/** Return to the live view and cancel what was about to be shown, because something newer has happened. */
function interrupt() {
  clearTimeout(upcoming?.timer);
  [upcoming, awaited, notice] = [null, null, null];
  predict.dismiss();
  if (player.open) leave();
}

/** Handle an update of a fault. When one of its acts is complete, start the replay automatically. */
function heardOf(id) {
  const { acts, total_ms, verdict } = faultOf(id);
  if (!opened.has(id)) {
    opened.set(id, 0);
    interrupt();
    if (predict.isOn) watch(id);
  }
  if (notice?.fault === id) Object.assign(notice, verdict); // the cluster has moved on since the announcement
  const shown = opened.get(id);
  if (acts <= shown) return;
  opened.set(id, acts);
  if (player.open && player.replay.fault === id) extend(id);
  if (awaited === id) watch(id);
  if (still.matches || player.open || upcoming?.id === id) return; // the upcoming replay will show this act, too
  if (shown && id !== faultsInOrder().at(-1)) return; // do not interrupt the account of a newer fault
  if (predict.dialog.open || (predict.isOn && !shown)) return; // the replay starts once the questions are answered
  announce({ ...verdict, fault: id }, total_ms ? VERDICT_MS : 2 * VERDICT_MS);
  if (!total_ms) return; // no broker was replaced
  clearTimeout(upcoming?.timer);
  const open = () => {
    upcoming = null;
    if (!player.open) watch(id, shown);
  };
  upcoming = { id, timer: setTimeout(open, VERDICT_MS) };
}

function drawPresent(causes) {
  const { values } = present;
  const { name, state, unsafe } = values.cluster ?? {};
  document.body.dataset.mode = "present";
  document.body.classList.remove("about-servers");
  document.body.classList.toggle("no-cluster", !values.cluster);
  document.body.classList.toggle("stopped", !["up", "starting"].includes(state));
  if (live) drawName(name);
  at("unsafe").hidden = !unsafe;
  setText(at("unsafe"), unsafe ?? "");
  drawCluster(values, nowMs());
  znodes.draw(values, causes);
  waterfall.draw(values, null);
  at("time").hidden = true;
  drawHarm();
  drawHeadline(notice ?? values.headline ?? {});
  at("watch").hidden = !lastFault();
  if (live) drawConnection(connected);
}

function drawHeadline({ title = "", detail = "", more = [] }) {
  setFittedText(at("title"), title);
  setFittedText(at("detail"), detail);
  if (at("more").textContent === more.join("; ")) return;
  const problems = more.map((problem, index) => element("span", {}, problem, index < more.length - 1 && "; "));
  at("more").replaceChildren(...problems);
  at("more").tabIndex = more.length ? 0 : -1; // a long list scrolls, also with the keyboard
}

const fitHeadline = () => ["title", "detail"].map(at).forEach(fit);
addEventListener("resize", fitHeadline);

/** Show the latest fault that lost records, or else the latest whose records are duplicated or cannot be read. */
function drawHarm() {
  const harmful = faultsInOrder()
    .map(faultOf)
    .filter((fault) => fault.harm);
  const fault = harmful.findLast(({ lost }) => lost) ?? harmful.at(-1);
  at("harm").hidden = !fault;
  setText(at("harm"), fault ? `${fault.harm} (${fault.name})` : "");
}

function drawName(name = "default") {
  setText(at("name"), name === "default" ? "brokerdemo" : name);
}

function drawWrites() {
  writes.drawLive(present.acks, nowMs());
}

const faultsInOrder = () => keysOf(present.values, "fault ").sort((a, b) => faultOf(a).t_ms - faultOf(b).t_ms);
const lastFault = () => faultsInOrder().findLast((id) => faultOf(id).complete);

function drawConnection(isConnected) {
  connected = isConnected;
  document.body.classList.toggle("lost", !connected && !player.open);
  if (player.open) return;
  setText(at("connection"), !connected ? "no answer" : present.values.cluster ? "live" : "waiting");
  if (connected || performance.now() < 1000) return; // give a newly opened page time for its first message
  const state = present.values.cluster?.state;
  const isStopped = state && state !== "up"; // with `up --dashboard`, the server exits with the cluster
  drawHeadline({
    title: isStopped ? "The cluster is stopped." : "The dashboard does not answer.",
    detail: `Start it again: brokerdemo ${isStopped ? "up --dashboard" : "dashboard"}`,
  });
}

async function act(verb, target) {
  if (player.open) leave();
  const error = await live.command(verb, target);
  if (error) announce({ title: `${error.what}.`, detail: error.do && `Try: ${error.do}` }, 5000);
}

/** Replace the headline with `text` for `forMs` milliseconds. */
function announce(text, forMs) {
  notice = text;
  if (!player.open) drawPresent();
  setTimeout(() => {
    if (notice !== text) return;
    notice = null;
    if (!player.open) drawPresent();
  }, forMs);
}

// ---- replays --------------------------------------------------------------------------------------------------------

/** Play the replay of a fault, starting at one of its acts. */
async function watch(id, act = 0) {
  const { happened, questions, complete } = faultOf(id);
  if (predict.isOn && !predict.answers.has(id)) {
    predict.ask(id, happened, questions, () => watch(id));
    return;
  }
  awaited = complete ? null : id;
  if (awaited) return;
  const known = opened?.size;
  const replay = recording ? recording.replays[id] : await live.replay(id);
  if (!replay || opened?.size !== known) return; // a newer fault has occurred meanwhile
  player.load(replay, act && replay.acts_at_s[act]);
}

/** Reload the open replay, because another of its acts is now complete. */
async function extend(id) {
  const replay = await live.replay(id);
  if (!replay || !player.open || player.replay.fault !== id) return;
  player.load(replay, player.atS, player.playing || (player.isFinished && !predict.dialog.open));
}

/** Return to the live view in a few seconds, if the replay has played to its end and the user leaves it there. */
function leaveSoon() {
  const { run } = player;
  if (live) setTimeout(() => player.open && player.isFinished && player.run === run && leave(), LAST_STEP_MS);
}

function leave() {
  player.close();
  drawPresent();
  drawWrites();
}

function drawMoment({ causes, step, ms, pace }) {
  const { values, replay, moved, endMs } = player;
  const target = faultOf(replay.fault)?.target;
  document.body.dataset.mode = "replay";
  document.body.classList.toggle("about-servers", typeof target === "string" && target.includes(":"));
  document.body.classList.remove("no-cluster", "stopped", "lost");
  if (causes) {
    drawCluster(values, replay.t0_ms + ms, { first: moved });
    znodes.draw(values, causes);
    waterfall.draw(present.values, replay.fault);
  } else brokers.tick(replay.t0_ms + ms);
  writes.drawFault(replay, ms, endMs);
  at("time").hidden = false;
  at("harm").hidden = true; // the replay reveals a loss at its end
  at("watch").hidden = true;
  setText(at("connection"), "slow motion");
  setText(at("clock"), duration(ms));
  setText(at("pace"), pace);
  drawHeadline(step);
}

// ---- the buttons and keys of the page -------------------------------------------------------------------------------

const PROJECTOR_ROWS = 6;
const THEMES = ["auto", "light", "dark"];

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  setText(at("theme").lastChild, theme);
}

function stored(name, value) {
  try {
    // a page that was opened from a file may have no storage
    if (value !== undefined) localStorage.setItem(name, value);
    return localStorage.getItem(name);
  } catch {
    return null;
  }
}

setTheme(stored("theme") ?? "auto");
at("theme").onclick = () => {
  const next = THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % 3];
  stored("theme", next);
  setTheme(next);
};
at("predict-first").onclick = () => {
  predict.isOn = !predict.isOn;
  at("predict-first").setAttribute("aria-pressed", predict.isOn);
};
/** Toggle the projector view: only the brokers, the relevant partitions, the caption and the clock, at full size. */
at("projector").onclick = () => {
  const isOn = document.body.classList.toggle("projector");
  at("projector").setAttribute("aria-pressed", isOn);
  setText(at("projector"), isOn ? "✕" : "Projector");
  at("projector").title = isOn ? "Leave the projector view" : "";
  fitHeadline();
  brokers.rowsMax = isOn ? PROJECTOR_ROWS : Infinity;
  redraw();
};
at("help-button").onclick = () => at("help").showModal();
at("watch").onclick = () => watch(lastFault());

let verb = null;
const VERBS = {
  k: () => "kill",
  r: () => "restart",
  p: (id) => (present.values[`broker ${id}`]?.state === "paused" ? "resume" : "pause"),
};

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target.closest("select")) return;
  const isControl = event.target.closest("button, a");
  if (verb && /^\d$/.test(event.key) && command) act(verb(event.key), Number(event.key));
  verb = VERBS[event.key] ?? null;
  if (event.key === "?") at("help").showModal();
  else if (event.key === "f") at("projector").click();
  else if (event.key === "q") at("predict-first").click();
  else if (event.key === "s" && lastFault()) watch(lastFault());
  else if (event.key === "Escape" && selected) select(null);
  else if (event.key === "Escape" && player.open && live) leave();
  else if (event.key === " " && player.open && !isControl) player.toggle();
  else if (event.key === "ArrowLeft" && player.open) player.step(-1);
  else if (event.key === "ArrowRight" && player.open) player.step(1);
  else return;
  event.preventDefault();
});

// ---- start-up -------------------------------------------------------------------------------------------------------

if (recording) {
  present.values = recording.values;
  drawReport(recording);
} else {
  drawConnection(false);
  const tick = () => {
    if (!player.open && connected) brokers.tick(nowMs());
    if (!connected) drawConnection(false);
    setTimeout(tick, still.matches ? 1000 : 50);
  };
  tick();
}

/** Draw a report: its verdict, and the replay of its last fault. */
function drawReport({ title, status, message, thresholds, fault, comparison, external }) {
  at("znodes").hidden = Boolean(external); // an external cluster has no znodes to show
  drawName(title);
  setText(at("connection"), "recorded");
  at("verdict").hidden = !status;
  if (status) {
    at("verdict").append(
      element("p", { class: status }, element("b", {}, status)),
      ...thresholds.sort((a, b) => a.passed - b.passed).map(thresholdButton),
      ...(message ? [element("pre", {}, message)] : []),
      ...(comparison ? [element("pre", { class: "comparison" }, comparison)] : []),
    );
  }
  const first = replayWith(fault) ?? lastFault();
  if (first && recording.replays[first]) watch(first);
  else {
    drawPresent();
    drawWrites();
  }
}

/** Return the id of the replay that shows a fault. The faults of one command share a replay. */
function replayWith(fault, run) {
  return faultsInOrder().find((id) => faultOf(id).faults.includes(fault) && [undefined, run].includes(faultOf(id).run));
}

/** Create a button that shows a threshold and its value, and opens the fault with the worst value. */
function thresholdButton({ metric, expr, value, passed, worst }) {
  const id = replayWith(worst?.fault, worst?.run);
  return button(
    { class: passed ? "passed" : "failed", disabled: !id, onclick: () => watch(id) },
    element("b", {}, passed ? "✓" : "✗"),
    ` ${metric} ${expr}`,
    element("span", {}, value === null ? "no value" : `${Number(value.toFixed(1))}`),
  );
}
