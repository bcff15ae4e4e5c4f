// Assembles the page. The same code draws the live state and any moment of a replay.
//
// A report embeds its data in the element `recording`. Without that element, the page connects to its server.
"use strict";

const recording = JSON.parse(at("recording")?.textContent ?? null);

// The keys of the values that are polled. They change all the time, but never the roles in the table.
const SAMPLED = /^(log|truncated|stable|writes|group|consumer|taken|producer|demo|headline|recent|racks|remote)/;
const NOTICE_MS = 8000;

const present = { values: {}, acks: { partitions: [], since_ms: 0 }, clockMs: 0, isConnected: false };
let notice = null; // a reply to the user, as {title, detail}, that replaces the headline for a few seconds
let selected = null; // the name of the partition that the user has enlarged
let undrawn = null; // what has changed since the last redraw, as {state, sampled, acks, causes}; null if none is due

const live = recording ? null : new Live({ heard, connected: drawConnection });
const command = live?.token ? act : null; // without a token the page is read-only
const brokers = new Brokers(at("brokers"), (name) => select(name === brokers.selected ? null : name), redraw);
const controls = command && new BrokerControls(at("brokers"), command);
const clients = new Clients(at("clients"), command, redraw);
const answers = new Answers(brokers.answers, at("stop"), at("harm"), redraw);
const znodes = new Znodes(at("znodes"), command);
const writes = new Writes(at("writes"));
const waterfall = new Waterfall(at("faults"), (id) => scheduler.watch(id));
const player = new Player(at("track"), at("controls"), {
  show: drawMoment,
  leave: live && (() => scheduler.leave()),
  ended: () => scheduler.finish(),
});
const predict = new Predict();
const scheduler = new ReplayScheduler();

/** Return the current time on the clock that events use. */
const nowMs = () => performance.now() + present.clockMs;
/** Return the row of a fault or of a stop, and its incident. summaries.py explains them. */
const faultOf = (id) => present.values[`fault ${id}`];
const incidentOf = (id) => present.values[`incident ${faultOf(id)?.incident}`];
const lostBy = (id) => incidentOf(id).lost_by[faultOf(id).faults[0]];
const faultsInOrder = () => keysOf(present.values, "fault ").sort((a, b) => faultOf(a).t_ms - faultOf(b).t_ms);
// A sequel, such as the return of a leader, only adds to the incident of the user's last command.
const commandsInOrder = () => faultsInOrder().filter((id) => !faultOf(id).is_sequel);
const currentFault = () => commandsInOrder().at(-1);
const lastReplay = () => commandsInOrder().findLast((id) => faultOf(id).complete);
const hasWriters = (values) => valuesOf(values, "producer ").some((producer) => producer.is_writing);

/** Return the incident whose outcome is shown. Nothing tells how a replay ends before its last caption does. */
function shownIncident() {
  if (player.open) return player.isAtLastCaption ? incidentOf(player.replay.id) : undefined;
  return scheduler.isReplayDue && predict.isOn ? undefined : incidentOf(currentFault());
}

/** Draw the brokers, the partitions and the clients. If `onlySampled`, nothing but logs and clients has changed. */
function drawCluster(values, atMs, { moves, losses, onlySampled } = {}) {
  // On the projector, a replay has the consumers only if it tells of them.
  const hidesGroups = brokers.isProjected && player.open && !player.captioned.some(({ label }) => label === "rebalance");
  const groupOf = hidesGroups ? null : clients.groupChooser(values);
  const lostSinceMs = player.open ? player.replay.t0_ms : answers.lostSinceMs;
  const enlarged = selected ?? (player.open ? player.enlarged : null);
  const arrowsSinceMs = player.open ? -Infinity : scheduler.newsSinceMs(atMs);
  brokers.draw(values, atMs, { groupOf, selected: enlarged, lostSinceMs, arrowsSinceMs, moves, losses, onlySampled });
  controls?.draw([...brokers.heads.keys()], present.values);
  clients.draw(values, present.values, shownIncident()?.waits);
  document.body.classList.toggle("with-clients", hasWriters(values));
}

/** Enlarge a partition, or none. This replaces the choice that a replay has made. */
function select(name) {
  [selected, player.enlarged] = [name, null];
  redraw();
}

/** Enlarge the partition of the next row, or none after the last. */
function selectNext() {
  const names = (brokers.names ?? []).filter((name) => !brokers.byName.has(name));
  select(names[names.indexOf(brokers.selected) + 1] ?? null);
}

function redraw() {
  if (player.open) player.redraw();
  else drawPresent();
}

// ---- the live view --------------------------------------------------------------------------------------------------

/** Apply a message of the server. It has the whole state as `values`, or `changes`, or the prober's `acks`. */
function heard(message) {
  present.clockMs = message.now_ms - performance.now();
  const before = present.values.cluster;
  if (message.values) present.values = message.values;
  brokers.topics.noteTraffic(present.values, message.changes ?? {});
  apply(present.values, message.changes ?? {});
  if (message.acks) present.acks = message.acks;
  scheduler.noteEarlier(keysOf(present.values, "fault "));
  const now = present.values.cluster;
  const isNewCluster = before && now?.started_ms !== before.started_ms;
  if (isNewCluster) scheduler.forget();
  else if (before && now.state !== before.state) scheduler.interrupt();
  for (const id of keysOf({ ...message.values, ...message.changes }, "fault ").filter(faultOf)) scheduler.heardOf(id);
  scheduler.refresh();
  scheduler.yieldToHarm();
  drawSoon(message);
}

/** Draw what a message has changed in the next frame. Messages that arrive until then share that redraw. */
function drawSoon({ values, changes = {}, causes, acks }) {
  if (!undrawn) requestAnimationFrame(drawUndrawn);
  undrawn ??= { causes: {} };
  undrawn.state ||= Boolean(values) || Object.keys(changes).some((key) => !SAMPLED.test(key));
  undrawn.sampled ||= Object.keys(changes).some((key) => SAMPLED.test(key));
  undrawn.acks ||= Boolean(acks);
  Object.assign(undrawn.causes, causes);
}

/** Redraw as little as the changes require: the roles in the table only if the `state` has changed. */
function drawUndrawn() {
  const { state, sampled, acks, causes } = undrawn;
  undrawn = null;
  if (player.open) {
    if (state) drawReplayed({}); // the buttons and the list of faults show the present, also during a replay
    return;
  }
  // This is first, because it measures the layout, which the other parts would invalidate.
  if (acks) writes.drawLive(present.acks, nowMs());
  if (state) return drawPresent(causes);
  if (sampled) drawCluster(present.values, nowMs(), { onlySampled: true });
  if (present.isConnected) drawNow();
}

function showLive() {
  drawPresent();
  writes.drawLive(present.acks, nowMs());
}

/** Draw the whole live view. `causes` has the event behind each znode that has just changed. */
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
  const incidents = valuesOf(values, "incident ").sort((a, b) => a.t_ms - b.t_ms);
  answers.drawBanner(incidents, shownIncident());
  if (scheduler.isReplayDue) at("harm").hidden = true; // it would give away the end of the replay
  answers.draw(shownIncident());
  drawCluster(values, nowMs());
  znodes.draw(values, values, causes);
  waterfall.draw(null, currentFault());
  drawNow();
  at("watch").hidden = !lastReplay();
  if (live) drawConnection(present.isConnected);
}

/** Return a `headline`. If there is a `loss` of records, that is the title instead, and the rest moves down a line. */
function belowLoss(loss, headline) {
  const { title, detail, more = [] } = headline;
  if (!loss || title === loss) return { ...headline, is_loss: Boolean(loss) };
  return { title: loss, detail: title, more: [detail, ...more].filter(Boolean), is_loss: true };
}

/** Draw the live headline, and the latest changes beside it. */
function drawNow() {
  const { cluster, headline = {}, recent = [] } = present.values;
  const usual = scheduler.verdict ?? { ...headline, detail: headline.detail || suggestion() };
  drawHeadline(notice ?? belowLoss(cluster?.state === "up" && answers.loss, usual));
  const rows = recent.map(([atMs, text]) => [`${Math.max(0, Math.round((nowMs() - atMs) / 1000))} s ago`, text]);
  if (!hasChanged(at("recent"), rows)) return;
  const items = rows.map((row) => element("li", {}, ...row.map((text) => element("span", {}, text))));
  at("recent").firstChild.replaceChildren(...items);
  fitHeadline();
}

/** Return what a new user could do next. */
function suggestion() {
  const { values } = present;
  if (!command || values.cluster?.state !== "up" || currentFault() || !brokers.names.length) return "";
  if (hasWriters(values)) return "Kill a broker or a consumer.";
  return `${canStartTraffic(values) ? "Press Start traffic" : "Start a producer"} to fill the logs. Then kill a broker.`;
}

/** Draw the title, the line below it, and the `more` problems that did not fit into that line. */
function drawHeadline({ title = "", detail = "", more = [], is_loss = false }) {
  at("title").classList.toggle("loss", is_loss);
  // A screen reader must not repeat the title at each step of a countdown.
  const [before, now] = [at("title").textContent, title].map((text) => text.replace(/[\d.]+ s\b/, ""));
  if (at("title").textContent !== title) at("title").setAttribute("aria-live", before === now ? "off" : "polite");
  setFittedText(at("title"), title);
  setFittedText(at("detail"), detail);
  if (at("more").textContent === more.join("; ")) return;
  const problems = more.map((problem, index) => element("span", {}, problem, index < more.length - 1 && "; "));
  at("more").replaceChildren(...problems);
  at("more").tabIndex = more.length ? 0 : -1; // a long list scrolls, also with the keyboard
  fitHeadline();
}

/** Fit the texts around the table into their boxes. The oldest changes give way before the font shrinks. */
function fitHeadline() {
  fit(at("recent"), [...at("recent").firstChild.children].slice(0, -2));
  for (const id of ["title", "detail"]) fit(at(id));
  answers.fit();
  for (const problem of at("more").children) {
    problem.style.fontSize = "";
    problem.style.fontSize = `${Math.min(100, (96 * at("more").clientWidth) / problem.offsetWidth)}%`;
  }
}
addEventListener("resize", fitHeadline);

const drawName = (name = "default") => setText(at("name"), name === "default" ? "brokerdemo" : name);

/** Show whether the server answers. If it does not, the headline says how to start it. A replay is not disturbed. */
function drawConnection(isConnected) {
  present.isConnected = isConnected;
  document.body.classList.toggle("lost", !isConnected && !player.open);
  if (player.open) return;
  setText(at("connection"), !isConnected ? "no answer" : present.values.cluster ? "live" : "waiting");
  if (isConnected || performance.now() < 1000) return; // give a newly opened page time for its first message
  // With `up --dashboard`, the server exits with the cluster. Whether that runs again, only a new server can tell.
  const { name = "default", state = "up" } = present.values.cluster ?? {};
  drawHeadline({
    title: state === "up" ? "The dashboard does not answer." : "The dashboard has ended with its cluster.",
    detail: `Start it again: brokerdemo dashboard${name === "default" ? "" : ` --cluster ${name}`}`,
  });
}

/** Send the command of a button or a key, return to the live view for its effects, and show its error. */
async function act(verb, target) {
  notice = null;
  scheduler.interrupt();
  const error = await live.command(verb, target, nowMs());
  const advice = error?.do ? ` Try: ${error.do}` : "";
  if (error) announce({ title: "The command has failed.", detail: `${capitalized(error.what)}.${advice}` });
}

/** Replace the headline with `text` for `forMs` milliseconds, also in a replay. Null ends an announcement early. */
function announce(text, forMs = NOTICE_MS) {
  notice = text;
  redraw();
  if (text) setTimeout(() => notice === text && announce(null), forMs);
}

// ---- replays --------------------------------------------------------------------------------------------------------

/** Return the replay of a row, or null after telling the user that it cannot be loaded. */
async function loadReplay(id) {
  const replay = recording ? recording.replays[id] : await live.replay(id);
  if (!replay) announce({ title: "The replay could not be loaded.", detail: "Try again with Slow motion." });
  return replay;
}

/** Draw the cluster as of the player's current step. */
function drawReplayed(causes) {
  const { values, replay, moved, losses, index } = player;
  answers.drawBanner([]);
  answers.draw(shownIncident());
  drawCluster(values, replay.t0_ms + player.msAt(index), { moves: moved, losses });
  znodes.draw(values, present.values, causes);
  waterfall.draw(replay.id);
}

/** Draw one frame of a replay, `ms` after its fault. `causes` is null if the step is that of the previous frame. */
function drawMoment({ causes, step, ms, pace }) {
  const { replay, endMs, isAtLastCaption } = player;
  const { target, awaits_moves } = faultOf(replay.id) ?? {};
  document.body.dataset.mode = "replay";
  document.body.classList.toggle("about-servers", typeof target === "string" && target.includes(":"));
  document.body.classList.remove("no-cluster", "stopped", "lost");
  if (causes) drawReplayed(causes);
  brokers.tick(replay.t0_ms + ms);
  writes.drawFault(replay, ms, endMs);
  setText(at("connection"), "slow motion");
  setText(at("clock"), duration(ms));
  setText(at("pace"), live && isAtLastCaption && awaits_moves ? "more follows" : pace);
  const loss = isAtLastCaption ? player.captioned.findLast((one) => one.is_loss) : step.is_loss && step;
  drawHeadline(notice ?? belowLoss(loss?.title, step));
}

// ---- the buttons of the page ----------------------------------------------------------------------------------------

const THEMES = ["auto", "light", "dark"];

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  setText(at("theme").lastChild, theme);
  stored("theme", theme);
}

setTheme(stored("theme") ?? "auto");
at("theme").onclick = () => setTheme(THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % 3]);

/** Make a button toggle a mode of this tab, which a reload keeps. `apply(isOn)` follows each change. */
function addMode(id, apply) {
  const key = `${id} ${location.pathname}`;
  at(id).onclick = () => {
    const isOn = at(id).ariaPressed !== "true";
    at(id).ariaPressed = isOn;
    stored(key, isOn, "sessionStorage");
    apply(isOn);
  };
  if (stored(key, undefined, "sessionStorage") === "true") at(id).click();
}

addMode("predict-first", (isOn) => (predict.isOn = isOn));
// The projector view has only the brokers, the relevant partitions, the caption and the clock, at full size.
addMode("projector", (isOn) => {
  document.body.classList.toggle("projector", isOn);
  setText(at("projector"), isOn ? "Exit" : "Projector");
  at("projector").title = isOn ? "Leave the projector view" : "";
  [brokers.isProjected, brokers.topics.isHeld] = [isOn, false];
  redraw();
  fitHeadline();
});
at("help-button").onclick = () => at("help").showModal();
at("watch").onclick = () => scheduler.watch(lastReplay());

// ---- start-up -------------------------------------------------------------------------------------------------------

if (recording) {
  present.values = recording.values;
  drawReport(recording);
} else {
  at("read-only").hidden = Boolean(command);
  Object.assign(at("save"), { href: "report.html", hidden: false });
  drawConnection(false);
  const tick = () => {
    if (!player.open && present.isConnected) brokers.tick(nowMs());
    if (!present.isConnected) drawConnection(false);
    setTimeout(tick, still.matches ? 1000 : 50);
  };
  tick();
}

/** Draw a report: its verdict, and the replay of the given `fault` in its `run`, or else the last. */
function drawReport({ title, status, message, thresholds, fault, run, comparison, external }) {
  at("znodes").hidden = Boolean(external); // an external cluster has no znodes to show
  document.body.classList.toggle("external", Boolean(external));
  drawName(title);
  setText(at("connection"), "recorded");
  at("verdict").hidden = !status;
  if (status) {
    const rank = ({ passed, skipped }) => (skipped ? 2 : Number(passed)); // failed, then passed, then skipped
    at("verdict").append(
      element("p", { class: status }, element("b", {}, status)),
      ...thresholds.sort((a, b) => rank(a) - rank(b)).map(thresholdButton),
      ...(message ? [element("pre", {}, message)] : []),
      ...(comparison ? [element("pre", { class: "comparison" }, comparison)] : []),
    );
  }
  const first = replayWith(fault, run) ?? lastReplay();
  for (const row of valuesOf(present.values, "fault ")) row.complete = true; // nothing more will be added
  if (first) scheduler.watch(first);
  else showLive();
}

/** Return the id of the replay that shows a fault. The faults of one command share a replay. */
function replayWith(fault, run) {
  const isOfRun = (row) => run == null || (row.run ?? run) === run; // the rows of a single run have none
  return faultsInOrder().find((id) => faultOf(id).faults.includes(fault) && isOfRun(faultOf(id)));
}

/** Create a button that shows a threshold and its value, and opens the fault with the worst value. */
function thresholdButton({ metric, expr, shown, note, passed, skipped, worst }) {
  const id = replayWith(worst?.fault, worst?.run);
  return button(
    { class: skipped ? "skipped" : passed ? "passed" : "failed", disabled: !id, onclick: () => scheduler.watch(id) },
    element("b", {}, skipped ? "skipped" : passed ? "✓" : passed === null ? "not judged" : "✗"),
    ` ${metric} ${expr}`,
    element("span", {}, shown),
    note && !passed ? ` (${note})` : "",
  );
}
