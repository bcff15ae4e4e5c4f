// Draws the heads of the columns: a broker with its ephemeral znodes, or a consumer that has fallen silent.
//
// The ring around the name is its session: full while heartbeats arrive, and draining when they stop. The line below it
// says what the cluster awaits.
"use strict";

const RING = 2 * Math.PI * 27;
const STATES = { starting: "starts", paused: "hangs", stale: "leads?", fenced: "fenced", dead: "dead" };
const SESSION_ENDS = { session_timeout: "expired", certificate: "closed" };
const RESTART_STEPS = { stopping: "shuts down", handover: "hands over", away: "is away", "catching up": "catches up" };
const RETURNS_WITHIN_MS = 3000; // a restart that takes longer shows when the broker's replicas will move

/** The ring and the timer. A subclass sets `session` and `hasSession`, and defines `idleTimerAt`. */
class SessionHead {
  constructor(noun) {
    const circle = (name) => shape("circle", { class: name, cx: 32, cy: 32, r: 27 });
    this.left = circle("left");
    const svg = shape("svg", { viewBox: "0 0 64 64", "aria-hidden": "true" }, circle("whole"), this.left);
    this.name = document.createTextNode("");
    this.ring = element("span", { class: "ring" }, svg, element("b", {}, element("small", {}, noun), this.name));
    this.state = element("span", { class: "state" });
    this.timer = element("span", { class: "timer" }, element("span"), element("strong"));
  }

  /** Draw the ring at `nowMs`, and the timer as of `textMs`. It tells of nothing that was over before `sinceMs`. */
  tick(nowMs, textMs, sinceMs) {
    const { session } = this;
    const share = session?.timeout_ms ? Math.max(0, session.until_ms - nowMs) / session.timeout_ms : +this.hasSession;
    if (this.share !== share) this.left.style.strokeDasharray = `${share * RING} ${RING}`;
    this.share = share;
    const [kind, subject, value] = session ? this.countdownAt(textMs) : this.idleTimerAt(textMs, sinceMs);
    if (this.timer.dataset.kind !== kind) this.timer.dataset.kind = kind;
    setText(this.timer.firstChild, subject);
    setText(this.timer.lastChild, value);
  }

  /** Return the timer of a session that is running out, as [kind, subject, value]. */
  countdownAt(nowMs) {
    // This is an upper limit, because the last heartbeat came at some unknown time before the fault.
    const leftMs = Math.min(this.session.until_ms - nowMs, this.session.timeout_ms);
    return leftMs > 0 ? ["wait", "session ends in ", `≤ ${(leftMs / 1000).toFixed(1)} s`] : ["wait", "session ", "open"];
  }
}

class BrokerHead extends SessionHead {
  constructor(id) {
    super("broker ");
    this.id = this.name.data = id;
    const znode = (kind, ...path) =>
      element("span", { class: `node ${kind}` }, path, element("span", { class: "hidden" }, " is deleted"));
    this.master = znode("master", "/master");
    this.worker = znode("workers", element("span", { class: "parent" }, "/workers"), `/${id}`);
    this.head = element("th", { scope: "col" }, this.master, this.worker, this.ring, this.state, this.timer);
    this.column = element("col");
  }

  /** Draw all that does not change with the time. `hidesMoves` leaves out the timer for its replicas. */
  draw(values, { hidesMoves }) {
    const broker = values[`broker ${this.id}`];
    const isController = values.controller?.broker === this.id;
    const [fault] = Object.values(broker.faults);
    // A restart explains why a broker is down, but not why it is fenced or has a fault.
    this.restart = !fault && ["live", "dead", "starting"].includes(broker.state) && values[`restart ${this.id}`];
    const isRestarting = this.restart?.step in RESTART_STEPS;
    this.session = broker.session;
    this.hasSession = `znode /workers/${this.id}` in values;
    this.sessionEnd = SESSION_ENDS[values[`ended ${this.id}`]];
    // The timer starts with the failover, but the picture tells of the leaders first.
    const isInIsr = ([key, one]) => key.startsWith("partition ") && one.leader >= 0 && one.isr.includes(this.id);
    const dueMs = values[`moves due ${this.id}`];
    this.movesDueMs = dueMs && !hidesMoves && !Object.entries(values).some(isInIsr) ? dueMs : undefined;
    this.epoch = isController ? values.controller.epoch : null;
    this.head.className = isRestarting ? "restarting" : broker.state;
    this.head.classList.toggle("controller", isController);
    this.head.classList.toggle("faulty", fault !== undefined);
    this.head.classList.toggle("running-down", Boolean(this.session));
    this.column.classList.toggle("restarting", isRestarting);
    this.worker.classList.toggle("deleted", !this.hasSession);
    const role = broker.is_stopping ? "stops" : isController ? "controller" : "";
    setText(this.state, isRestarting ? "restarting" : (STATES[broker.state] ?? fault ?? role));
  }

  /** Return the line below the broker's state while no session runs out, as [kind, subject, value]. */
  idleTimerAt(nowMs, sinceMs) {
    const { step, at_ms } = this.restart || {};
    const movesInS = (this.movesDueMs - nowMs) / 1000;
    const isExpectedBack = nowMs - at_ms < RETURNS_WITHIN_MS;
    if (movesInS > 0 && !isExpectedBack) return ["wait", "replicas move in ", `${Math.max(1, Math.round(movesInS))} s`];
    if (step in RESTART_STEPS) return ["step", "", RESTART_STEPS[step]];
    if (at_ms >= sinceMs) return ["done", "", "✓ restarted"];
    if (this.sessionEnd) return ["ended", "session ", this.sessionEnd];
    const rack = present.values.racks?.[this.id];
    return ["", rack ? `rack ${rack}` : this.epoch ? `epoch ${this.epoch}` : "", ""];
  }
}

class ConsumerHead extends SessionHead {
  constructor() {
    super("");
    this.hasSession = false;
    const label = element("span", {}, "consumer", this.state);
    this.head = element("span", { hidden: true }, this.ring, label, this.timer);
  }

  /** Draw the member of these `groups` whose session ends next, or else the last that has expired since `sinceMs`. */
  draw(values, groups, sinceMs) {
    const all = keysOf(values, "consumer ").map((letter) => ({ letter, ...values[`consumer ${letter}`] }));
    const shown = all.filter(({ group, session, at_ms }) => groups.includes(group) && (session || at_ms >= sinceMs));
    const [next] = shown.filter((one) => one.session).sort((a, b) => a.session.until_ms - b.session.until_ms);
    const consumer = next ?? shown.sort((a, b) => b.at_ms - a.at_ms)[0];
    this.head.hidden = !consumer;
    if (!consumer) return;
    this.session = consumer.session;
    this.head.className = `absent ${consumer.state} ${this.session ? "running-down" : ""}`;
    setText(this.name, consumer.letter);
    setText(this.state, STATES[consumer.state] ?? consumer.state);
  }

  idleTimerAt() {
    return ["ended", "session ", "expired"];
  }
}
