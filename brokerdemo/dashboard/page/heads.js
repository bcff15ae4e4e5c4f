// Draws the head of a broker's column: its ephemeral znodes, the session that holds them, and what the cluster awaits.
//
// The ring around the broker's id is its session: full while heartbeats arrive, and draining when they stop.
"use strict";

const RING = 2 * Math.PI * 27;
const STATES = { starting: "starts", paused: "hangs", stale: "leads?", fenced: "fenced", dead: "dead" };
const SESSION_ENDS = { session_timeout: "expired", certificate: "closed" };

class BrokerHead {
  constructor(id) {
    this.id = id;
    const circle = (name) => shape("circle", { class: name, cx: 32, cy: 32, r: 27 });
    this.left = circle("left");
    const ring = shape("svg", { viewBox: "0 0 64 64", "aria-hidden": "true" }, circle("whole"), this.left);
    const number = element("b", {}, element("small", {}, "broker "), `${id}`);
    const znode = (kind, ...path) =>
      element("span", { class: `node ${kind}` }, path, element("span", { class: "hidden" }, " is deleted"));
    this.master = znode("master", "/master");
    this.worker = znode("workers", element("span", { class: "parent" }, "/workers"), `/${id}`);
    this.state = element("span", { class: "state" });
    this.timer = element("span", { class: "timer" }, element("span"), element("strong"));
    const broker = element("span", { class: "broker" }, ring, number);
    this.head = element("th", { scope: "col" }, this.master, this.worker, broker, this.state, this.timer);
    this.column = element("col");
  }

  /** Draw all that does not change with the time. `hidesMoves` leaves out the timer for its replicas. */
  draw(values, { hidesMoves }) {
    const broker = values[`broker ${this.id}`];
    const isController = values.controller?.broker === this.id;
    const [fault] = Object.values(broker.faults);
    this.session = broker.session;
    this.hasSession = `znode /workers/${this.id}` in values;
    this.sessionEnd = SESSION_ENDS[values[`ended ${this.id}`]];
    // The timer starts with the failover, but the picture tells of the leaders first.
    const isInIsr = ([key, one]) => key.startsWith("partition ") && one.leader >= 0 && one.isr.includes(this.id);
    const dueMs = values[`moves due ${this.id}`];
    this.movesDueMs = dueMs && !hidesMoves && !Object.entries(values).some(isInIsr) ? dueMs : undefined;
    this.epoch = isController ? values.controller.epoch : null;
    this.head.className = broker.state;
    this.head.classList.toggle("controller", isController);
    this.head.classList.toggle("faulty", fault !== undefined);
    this.head.classList.toggle("running-down", Boolean(this.session));
    this.worker.classList.toggle("deleted", !this.hasSession);
    setText(this.state, STATES[broker.state] ?? fault ?? (isController ? "controller" : ""));
  }

  /** Draw the ring at `nowMs`, and the timer as of `textMs`. */
  tick(nowMs, textMs) {
    const { session } = this;
    const share = session?.timeout_ms ? Math.max(0, session.until_ms - nowMs) / session.timeout_ms : +this.hasSession;
    if (this.share !== share) this.left.style.strokeDasharray = `${share * RING} ${RING}`;
    this.share = share;
    const [kind, subject, value] = this.timerAt(textMs);
    if (this.timer.dataset.kind !== kind) this.timer.dataset.kind = kind;
    setText(this.timer.firstChild, subject);
    setText(this.timer.lastChild, value);
  }

  /** Return the line below the broker's state, as [kind, subject, value]. */
  timerAt(nowMs) {
    if (this.session) {
      // This is an upper limit, because the last heartbeat came at some unknown time before the fault.
      const leftMs = Math.min(this.session.until_ms - nowMs, this.session.timeout_ms);
      return leftMs > 0 ? ["wait", "session ends in ", `≤ ${(leftMs / 1000).toFixed(1)} s`] : ["wait", "session ", "open"];
    }
    const movesInS = (this.movesDueMs - nowMs) / 1000;
    if (movesInS > 0) return ["wait", "replicas move in ", `${Math.max(1, Math.round(movesInS))} s`];
    if (this.sessionEnd) return ["ended", "session ", this.sessionEnd];
    return ["", this.epoch ? `epoch ${this.epoch}` : "", ""];
  }
}
