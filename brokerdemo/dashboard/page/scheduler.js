// Decides when a replay begins and ends. The page plays each failover and restart once by itself, and any on request.
//
//   LIVE        No replay is open or due. `interrupt` leads here from every state.
//   ANNOUNCED   A failover is over, and the headline shows its verdict. After VERDICT_MS, `watch` follows.
//   POSTPONED   It would follow, but there is an outage or a restart. Unless that ends soon, LIVE follows instead.
//   ASKING      "Predict first" shows its questions. When they are closed, `watch` follows.
//   INCOMPLETE  The command is still under way. When its replay is complete, `watch` follows.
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

/** Return a text that changes whenever a row's replay gets further steps or other figures. */
const editionOf = (id) => JSON.stringify([faultOf(id).moved_ms, faultOf(id).awaits_moves, incidentOf(id).captioned]);

class ReplayScheduler {
  // Each transition creates a new object, so a timer or a request can tell whether its state still holds.
  // `id` is the row. `endsAtLoss` is true for an automatic replay that was announced before any loss.
  state = { name: LIVE };
  seen = null; // by known row: {isComplete, wasPlayed}. Once it was played, it no longer starts by itself.
  hidden = null; // when the latest replay has covered the live view, as {fromMs, untilMs}

  /** True while a replay is about to begin. */
  get isReplayDue() {
    return [ANNOUNCED, ASKING, LOADING].includes(this.state.name);
  }

  /** The headline before an automatic replay, if it has one. A restart has its last step instead. */
  get verdict() {
    return this.isReplayDue && this.state.isAutomatic ? faultOf(this.state.id).verdict : undefined;
  }

  /** Return since when the live view draws moves at `nowMs`. Those that a replay has hidden get their time after it. */
  newsSinceMs(nowMs) {
    const { fromMs, untilMs } = this.hidden ?? {};
    return (nowMs - untilMs < NEWS_FOR_MS ? fromMs : nowMs) - NEWS_FOR_MS;
  }

  /** Note the rows that the page finds when it opens. Those that are complete are not played by themselves. */
  noteEarlier(ids) {
    this.seen ??= new Map(ids.map((id) => [id, { isComplete: faultOf(id).complete, wasPlayed: faultOf(id).complete }]));
  }

  /** Forget all rows, because a new cluster numbers its own from the start. */
  forget() {
    this.seen.clear();
    predict.answers.clear();
    this.interrupt();
  }

  /** Handle an update of a row. It is shown live, and then played once. Each turn of a restart begins that again. */
  heardOf(id) {
    const { complete, automatic_ms, questions, is_sequel } = faultOf(id);
    if (is_sequel) return;
    if (!this.seen.has(id) || (this.seen.get(id).isComplete && !complete)) {
      this.seen.set(id, {});
      this.interrupt();
      if (predict.isOn && questions) this.watch(id);
    }
    this.seen.get(id).isComplete = complete;
    if (this.state.id === id && this.state.name === INCOMPLETE && complete) this.watch(id);
    if (automatic_ms && !this.seen.get(id).wasPlayed) this.playByItself(id);
  }

  /** Show a row's verdict and then its failover, unless the user is busy with another replay. */
  playByItself(id) {
    this.seen.get(id).wasPlayed = true;
    if (still.matches || player.open || id !== currentFault()) return;
    // Without fencing, a loss does not end the replay, because only the replay shows the two leaders.
    const automatic = { isAutomatic: true, endsAtLoss: !lostBy(id) && !present.values.cluster?.unsafe };
    const state = (this.state = { name: ANNOUNCED, id, ...automatic });
    const play = () => this.watch(id, automatic);
    setTimeout(() => this.state === state && (needsLiveView() ? this.postpone(play) : play()), VERDICT_MS);
  }

  /** Show the live view, and call `play` if its outage ends soon. */
  postpone(play) {
    const state = (this.state = { name: POSTPONED, play });
    setTimeout(() => this.state === state && this.interrupt(), POSTPONED_MAX_MS);
    showLive();
  }

  /** End an automatic replay that hides an outage or a loss, unless the user has stopped it. Start one that waits. */
  yieldToHarm() {
    if (this.state.name === POSTPONED && !needsLiveView()) this.state.play();
    if (this.state.endsAtLoss && lostBy(this.state.id) && (player.playing || !player.open)) this.interrupt();
    const isHiding = this.state.isAutomatic && player.playing && needsLiveView();
    this.hidesSinceMs = isHiding ? (this.hidesSinceMs ?? performance.now()) : null;
    if (isHiding && performance.now() - this.hidesSinceMs >= OUTAGE_MS) this.interrupt();
  }

  /** Play the replay of a row. */
  watch(id, automatic = {}) {
    const { happened, questions, complete } = faultOf(id);
    this.seen?.set(id, { isComplete: complete, wasPlayed: true });
    const enter = (name) => (this.state = { name, id, ...automatic });
    if (predict.isOn && questions && !predict.answers.has(id)) {
      enter(ASKING);
      predict.ask(id, happened, questions, () => this.watch(id));
    } else if (complete) this.show(enter(LOADING));
    else enter(INCOMPLETE);
  }

  /** Bring the open replay and the outcome of its questions up to date, such as after the replicas have moved. */
  refresh() {
    const { name, id, edition } = this.state;
    if (name === SHOWN && faultOf(id) && edition !== editionOf(id)) this.show(this.state);
    predict.update();
  }

  /** Give the player the replay of a state. If that is SHOWN already, the player goes on with the new edition. */
  async show({ name, id, isAutomatic }) {
    const { automatic_ms, moved_ms = 0 } = faultOf(id);
    const state = (this.state = { ...this.state, edition: editionOf(id) });
    const replay = await loadReplay(id);
    if (this.state !== state) return; // the user or a newer command has interrupted
    if (!replay) return void (name === LOADING && this.interrupt());
    // A stock producer may need a second or two to find the new leader, and its gap belongs to the failover.
    const untilMs = isAutomatic ? Math.max(automatic_ms + OUTCOME_MS, moved_ms + OUTCOME_MS, replay.gap_ms) : Infinity;
    const shown = { ...replay, id, steps: replay.steps.filter((step) => step.ms <= untilMs) };
    this.state = { ...state, name: SHOWN };
    if (!player.open) this.hidden = { fromMs: nowMs() };
    if (name === SHOWN) player.replace(shown);
    else player.load(shown);
    this.refresh(); // the incident may have gone on meanwhile
  }

  /** Handle the end of a replay. */
  finish() {
    const { id } = player.replay;
    predict.compare(id, faultOf(id).questions ?? [], () => live && this.leaveSoon());
  }

  /** Return to the live view in a few seconds, if the replay has played to its end and the user leaves it there. */
  leaveSoon() {
    const { run } = player;
    setTimeout(() => player.open && player.isFinished && player.run === run && this.leave(), LAST_STEP_MS);
  }

  leave() {
    if (this.state.name === SHOWN) this.state = { name: LIVE };
    player.close();
    this.hidden = { ...this.hidden, untilMs: nowMs() };
    showLive();
  }

  /** Return to the live view and cancel what was about to be shown, because something newer has happened. */
  interrupt() {
    this.state = { name: LIVE };
    predict.dismiss();
    if (player.open) this.leave();
    else showLive();
  }
}
