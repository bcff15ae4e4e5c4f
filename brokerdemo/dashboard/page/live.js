// The connection to the dashboard's server: receives changes as server-sent events, and sends the buttons' commands.
"use strict";

const SILENT_AFTER_MS = 6000; // the server sends a heartbeat every two seconds
const AGAIN_AFTER_MS = 500;

class Live {
  /** `heard(message)` is called with each message, and `connected(isConnected)` with the state of the connection. */
  constructor({ heard, connected }) {
    this.heard = heard;
    this.connected = connected;
    // The token arrives in the link that `brokerdemo dashboard` prints. Remove it from the address bar.
    const token = new URLSearchParams(location.hash.slice(1)).get("t");
    if (token) {
      sessionStorage.setItem("token", token);
      history.replaceState(null, "", location.pathname);
    }
    this.token = sessionStorage.getItem("token");
    this.open();
  }

  open() {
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

  again() {
    this.stream.close();
    this.connected(false);
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.open(), AGAIN_AFTER_MS);
  }

  /** Fetch the replay of a fault. Return null if the server does not respond. */
  async replay(fault) {
    const answer = await fetch(`replays/${fault}`).catch(() => null);
    return answer?.ok ? answer.json() : null;
  }

  /** Send a command. Return its error as {what, do}, or null on success. */
  async command(verb, target) {
    const answer = await fetch("commands", {
      method: "POST",
      headers: { "X-Brokerdemo-Token": this.token },
      body: JSON.stringify({ verb, target }),
    }).catch(() => null);
    if (answer?.ok) return null;
    return answer ? (await answer.json()).error : { what: "The dashboard does not answer", do: "" };
  }
}
