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
    this.takeToken();
    this.token = sessionStorage.getItem("token");
    addEventListener("hashchange", () => this.takeToken()); // a link that is pasted into an open tab loads nothing
    document.addEventListener("visibilitychange", () => this.open());
    this.open();
  }

  /** Store the token of the link in the address bar, and remove it from there. A link that works only once has a ticket
   * for it instead. A page that has started with another token, or with none, is loaded again. */
  async takeToken() {
    const link = new URLSearchParams(location.hash.slice(1));
    if (!link.has("t") && !link.has("once")) return;
    history.replaceState(null, "", location.pathname);
    const redeeming = { method: "POST", headers: { "X-Brokerdemo-Ticket": link.get("once") } };
    const token = link.get("t") ?? (await request("token", redeeming))?.token;
    if (token) sessionStorage.setItem("token", token);
    if (token && this.token !== undefined && this.token !== token) location.reload();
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

  /** Fetch the replay of a fault or a stop. Return null if that fails. */
  replay(id) {
    return request(`replays/${id}`, { signal: AbortSignal.timeout(3 * SILENT_AFTER_MS) });
  }

  /** Send a command that was given at `nowMs` on the server's clock. Return its error as {what, do}, if it fails. */
  async command(verb, target, nowMs) {
    // Without a free connection, the browser would queue the command. A command itself may take long, so test first.
    const signal = AbortSignal.timeout(COMMAND_WITHIN_MS);
    if (!(await fetch(".", { method: "HEAD", signal }).catch(() => null)))
      return { what: "Nothing was done: the dashboard does not answer", do: "close its other windows" };
    const body = JSON.stringify({ verb, target, by_ms: nowMs + 2 * COMMAND_WITHIN_MS });
    const answer = await request("commands", { method: "POST", headers: { "X-Brokerdemo-Token": this.token }, body });
    return answer ? answer.error : { what: "the dashboard does not answer" };
  }
}

/** Return the JSON of the server's response, or null if none arrives whole. */
const request = (path, options) => fetch(path, options).then((response) => response.json()).catch(() => null);
