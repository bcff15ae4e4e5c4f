// The connection to the dashboard's server: receives changes as server-sent events, and sends the buttons' commands.
"use strict";

const SILENT_AFTER_MS = 6000; // the server sends a heartbeat every two seconds
const AGAIN_AFTER_MS = 500;
const COMMAND_WITHIN_MS = 3000;

class Live {
  /** `heard(message)` is called with each message, and `connected(isConnected)` with the state of the connection. */
  constructor({ heard, connected }) {
    this.heard = heard;
    this.connected = connected;
    // The token arrives in the link that `brokerdemo dashboard` prints. Remove it from the address bar.
    const link = new URLSearchParams(location.hash.slice(1));
    if (link.has("t") || link.has("once")) history.replaceState(null, "", location.pathname);
    if (link.get("t")) sessionStorage.setItem("token", link.get("t"));
    if (link.get("once")) this.redeem(link.get("once"));
    this.token = sessionStorage.getItem("token");
    document.addEventListener("visibilitychange", () => this.open());
    this.open();
  }

  /** Exchange the ticket of a link that works only once for the token, and load the page again with its buttons. */
  async redeem(ticket) {
    const request = { method: "POST", headers: { "X-Brokerdemo-Ticket": ticket } };
    const answer = await fetch("token", request).catch(() => null);
    if (!answer?.ok) return;
    sessionStorage.setItem("token", (await answer.json()).token);
    location.reload();
  }

  /** Open the stream, unless the tab is hidden: all tabs share the browser's six connections to the server. */
  open() {
    this.stream?.close();
    clearTimeout(this.timer);
    if (document.hidden) return;
    this.stream = new EventSource("events");
    this.stream.onmessage = (event) => {
      this.watch();
      this.connected(true);
      this.heard(JSON.parse(event.data));
    };
    this.stream.onerror = () => this.again();
    this.watch();
  }

  /** Restart the timer that reconnects after a long silence. A hung server does not close its connections. */
  watch() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.again(), SILENT_AFTER_MS);
  }

  /** Report the connection as lost, and open a new one shortly. */
  again() {
    this.stream.close();
    this.connected(false);
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.open(), AGAIN_AFTER_MS);
  }

  /** Fetch the replay of a fault. Return null if the server does not respond. */
  async replay(fault) {
    const answer = await fetch(`replays/${fault}`, { signal: AbortSignal.timeout(3 * SILENT_AFTER_MS) }).catch(
      () => null,
    );
    return answer?.ok ? answer.json() : null;
  }

  /** Send a command that was given at `nowMs` on the server's clock. Return its error as {what, do}, or null. */
  async command(verb, target, nowMs) {
    // Without a free connection, the browser would queue the command. A command itself may take long, so test first.
    const signal = AbortSignal.timeout(COMMAND_WITHIN_MS);
    if (!(await fetch(".", { method: "HEAD", signal }).catch(() => null)))
      return { what: "Nothing was done: the dashboard does not answer", do: "close its other windows" };
    const answer = await fetch("commands", {
      method: "POST",
      headers: { "X-Brokerdemo-Token": this.token },
      body: JSON.stringify({ verb, target, by_ms: nowMs + 2 * COMMAND_WITHIN_MS }),
    }).catch(() => null);
    if (answer?.ok) return null;
    return answer ? (await answer.json()).error : { what: "The dashboard does not answer", do: "" };
  }
}
