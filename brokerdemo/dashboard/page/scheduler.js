// Decides when a replay begins and ends. The page plays each failover and restart once by itself, and any on request.
//
//   LIVE        No replay is open or due. `interrupt` leads here from every state.
//   ANNOUNCED   A failover is over, and the headline shows its verdict. After VERDICT_MS, `watch` follows.
//   POSTPONED   It would follow, but there is an outage or a restart. Unless that ends soon, LIVE follows instead.
//   ASKING      "Predict first" shows its questions. When they are closed, `watch` follows.
//   INCOMPLETE  The fault is still under way. When its replay is complete, `watch` follows.
//   LOADING     The replay has been requested from the server. SHOWN follows.
//   SHOWN       The player has the replay, and plays it or is stopped. `leave` leads to LIVE.
//
// `watch` can be called in every state, and enters the first of ASKING, INCOMPLETE and LOADING that applies.
// An open replay stays on the screen until the next one is SHOWN.
"use strict";

const VERDICT_MS = 2400; // how long the result of a fault is shown before its replay
const LAST_STEP_MS = 2000; // how long a finished replay stays before the page returns to the live view
const OUTCOME_MS = 1000; // how much of the time after the failover an automatic replay includes
const OUTAGE_MS = 1000; // an outage that lasts this long ends an automatic replay
const NEWS_FOR_MS = 15_000; // how long the live view keeps an arrow
const POSTPONED_MAX_MS = 15_000; // long enough for the replica moves after the default reassign.delay.ms

const [LIVE, ANNOUNCED, POSTPONED, ASKING] = ["live", "announced", "postponed", "asking"];
const [INCOMPLETE, LOADING, SHOWN] = ["incomplete", "loading", "shown"];

/** Return true if some partition takes no writes at present, or a broker is restarting. */
const needsLiveView = () =>
  Object.entries(present.values).some(
    ([key, one]) => (key.startsWith("problems ") && one.outage) || (key.startsWith("restart ") && one.step !== "done"),
  );

/** Return the first `ms` of a replay. */
const until = (ms, replay) => ({ ...replay, steps: replay.steps.filter((step) => step.ms <= ms) });

class ReplayScheduler {
  /** `load(id)` returns a replay, or null. `announce(notice, forMs)` replaces the headline, and `showLive()` draws the
   * live view. */
  constructor(player, predict, { load, announce, showLive }) {
    Object.assign(this, { player, predict, load, announce, showLive });
    // Each transition creates a new object, so a timer or a request can tell whether its state still holds.
    // `id` is the fault. `endsAtLoss` is true for an automatic replay that was announced before any loss.
    this.state = { name: LIVE };
    this.wasPlayed = null; // by known fault: true once its replay must no longer start by itself
    this.hidden = null; // when the latest replay has covered the live view, as {fromMs, untilMs}
  }

  /** True while a replay is about to begin. */
  get isReplayDue() {
    return [ANNOUNCED, ASKING, LOADING].includes(this.state.name);
  }

  /** Return since when the live view draws moves at `nowMs`. Those that a replay has hidden get their time after it. */
  newsSinceMs(nowMs) {
    const { fromMs, untilMs } = this.hidden ?? {};
    return (nowMs - untilMs < NEWS_FOR_MS ? fromMs : nowMs) - NEWS_FOR_MS;
  }

  /** Note the faults that the page finds when it opens. Those that are complete are not played by themselves. */
  noteEarlierFaults(ids) {
    this.wasPlayed ??= new Map(ids.map((id) => [id, faultOf(id).complete]));
  }

  /** Forget all faults, because a new cluster numbers its own from the start. */
  forgetFaults() {
    this.wasPlayed.clear();
    this.predict.answers.clear();
    this.interrupt();
  }

  /** Handle an update of a fault. Once its failover is over, play that, and only once. Later changes are shown live. */
  heardOf(id) {
    const { complete, failover_ms, lost } = faultOf(id);
    if (!this.wasPlayed.has(id)) {
      this.wasPlayed.set(id, false);
      this.interrupt();
      if (this.predict.isOn) this.watch(id);
    }
    if (this.state.id === id && this.state.name === INCOMPLETE && complete) this.watch(id);
    // A loss of records matters more than the rest of the replay, unless the user has stopped that to look at it.
    const isStopped = this.player.open && !this.player.playing;
    if (this.state.id === id && lost && this.state.endsAtLoss && !isStopped) this.interrupt();
    if (failover_ms && !this.wasPlayed.get(id)) this.playFailover(id);
  }

  /** Handle an update of a stop. A restart is shown live, and then played. Each further broker begins that again. */
  heardOfStop(id) {
    const { complete } = faultOf(id);
    if (complete && !this.wasPlayed.get(id)) return this.playFailover(id);
    if (complete || this.wasPlayed.get(id) === false) return;
    this.wasPlayed.set(id, false);
    this.interrupt();
  }

  /** Show a fault's verdict and then its failover, unless the user is busy with another replay. */
  playFailover(id) {
    this.wasPlayed.set(id, true);
    if (still.matches || this.player.open || id !== faultsAndStopsInOrder().at(-1)) return;
    const { verdict, lost } = faultOf(id);
    // Without fencing, a loss does not end the replay, because only the replay shows the two leaders.
    const automatic = { isAutomatic: true, endsAtLoss: !lost && !present.values.cluster?.unsafe };
    const state = (this.state = { name: ANNOUNCED, id, ...automatic });
    if (verdict) this.announce({ ...verdict, fault: id }, VERDICT_MS); // a restart has its last step as the headline
    const play = () => this.watch(id, (faultOf(id).failover_ms ?? Infinity) + OUTCOME_MS, automatic);
    setTimeout(() => this.state === state && (needsLiveView() ? this.postpone(play) : play()), VERDICT_MS);
  }

  /** Show the live view, and call `play` if its outage ends soon. */
  postpone(play) {
    const state = (this.state = { name: POSTPONED, play });
    setTimeout(() => this.state === state && this.interrupt(), POSTPONED_MAX_MS);
    this.showLive();
  }

  /** End an automatic replay that hides an outage, unless the user has stopped it. Start one that has waited. */
  yieldToOutage() {
    if (this.state.name === POSTPONED && !needsLiveView()) this.state.play();
    const isHiding = this.state.isAutomatic && this.player.playing && needsLiveView();
    this.hidesSinceMs = isHiding ? (this.hidesSinceMs ?? performance.now()) : null;
    if (isHiding && performance.now() - this.hidesSinceMs >= OUTAGE_MS) this.interrupt();
  }

  /** Play the replay of a fault, or only its first `untilMs`. */
  async watch(id, untilMs = Infinity, automatic = {}) {
    this.wasPlayed?.set(id, true);
    const { happened, questions, complete } = faultOf(id);
    const enter = (name) => (this.state = { name, id, ...automatic });
    if (this.predict.isOn && questions && !this.predict.answers.has(id)) {
      enter(ASKING);
      return this.predict.ask(id, happened, questions, () => this.watch(id));
    }
    if (!complete) return void enter(INCOMPLETE);
    const state = enter(LOADING);
    const replay = await this.load(id);
    if (this.state !== state) return; // the user or a newer fault has interrupted
    if (!replay) return void (this.state = { name: this.player.open ? SHOWN : LIVE });
    enter(SHOWN);
    if (!this.player.open) this.hidden = { fromMs: nowMs() };
    // A stock producer may need a second or two to find the new leader, and its gap belongs to the failover.
    this.player.load(until(Math.max(untilMs, replay.gap_ms), replay));
  }

  /** Handle the end of a replay. It goes on if replicas have moved since its last step, which it has then hidden. */
  async finish() {
    const { player, state } = this;
    const { replay: shown, atS } = player;
    const replay = await this.load(shown.fault);
    if (this.state !== state || player.replay !== shown || player.atS !== atS) return; // the user has acted meanwhile
    const lastMove = replay?.steps.findLast((step) => step.is_move);
    if (lastMove?.ms > shown.steps.at(-1).ms) return player.extend(until(lastMove.ms + OUTCOME_MS, replay));
    this.predict.compare(shown.fault, faultOf(shown.fault).questions ?? [], () => live && this.leaveSoon());
  }

  /** Return to the live view in a few seconds, if the replay has played to its end and the user leaves it there. */
  leaveSoon() {
    const { player } = this;
    const { run } = player;
    setTimeout(() => player.open && player.isFinished && player.run === run && this.leave(), LAST_STEP_MS);
  }

  leave() {
    if (this.state.name === SHOWN) this.state = { name: LIVE };
    this.player.close();
    this.hidden = { ...this.hidden, untilMs: nowMs() };
    this.showLive();
  }

  /** Return to the live view and cancel what was about to be shown, because something newer has happened. */
  interrupt() {
    this.state = { name: LIVE };
    this.announce(null);
    this.predict.dismiss();
    if (this.player.open) this.leave();
  }
}
