// The keyboard shortcuts.
"use strict";

const PROMPT_MS = 5000;
const VERBS = {
  k: () => "kill",
  r: () => "restart",
  p: (id) => (present.values[`broker ${id}`]?.state === "paused" ? "resume" : "pause"),
};

/** A command that is being typed, such as `k 1 2`. Its states are:
 *
 *   IDLE       `k`, `r` or `p` leads to VERB, also from the other states.
 *   VERB       A digit sends the command, or leads to PROMPTING if the id of another broker begins with it.
 *   PROMPTING  The headline asks for Enter, which sends the command, or for another digit, which is handled as above.
 *
 * Any other key leads to IDLE, and so does a sent command. */
class TypedCommand {
  state = { name: "IDLE" };

  type(event) {
    const { name, verb, digits, prompt } = this.state;
    this.state = VERBS[event.key] ? { name: "VERB", verb: VERBS[event.key], digits: "" } : { name: "IDLE" };
    if (name === "IDLE") return;
    if (name === "PROMPTING") {
      if (notice !== prompt) return; // the prompt has timed out or was replaced, so the user no longer sees it
      announce(null);
    }
    if (name === "PROMPTING" && event.key === "Enter") {
      event.preventDefault();
      act(verb(digits), Number(digits));
    } else if (/^\d$/.test(event.key)) {
      event.preventDefault();
      this.sendOrPrompt(verb, digits + event.key);
    }
  }

  /** Send the command for the broker `digits`, unless another id begins with them, as 12 does with 1. */
  sendOrPrompt(verb, digits) {
    const isPrefix = keysOf(present.values, "broker ").some((id) => id !== digits && id.startsWith(digits));
    if (!isPrefix) return act(verb(digits), Number(digits));
    const prompt = { title: `Press Enter to ${verb(digits)} broker ${digits}, or type another digit.` };
    this.state = { name: "PROMPTING", verb, digits, prompt };
    scheduler.interrupt();
    announce(prompt, PROMPT_MS);
  }
}

const typedCommand = new TypedCommand();

/** Return true for the space bar during a replay. It then presses no button; Enter still does. */
const isPauseKey = (event) => event.key === " " && player.open && !document.querySelector("dialog[open]");

// Some browsers press the focused button when the key is released.
document.addEventListener("keyup", (event) => isPauseKey(event) && event.preventDefault());
// A button that the mouse has pressed gives up the focus. Otherwise a space just before or after a replay repeats it.
document.addEventListener("click", (event) => event.detail > 0 && event.target.closest("button")?.blur(), true);

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target.closest("select") && !isPauseKey(event)) return;
  if (command && event.key !== "Shift") typedCommand.type(event);
  if (event.key === "?") at("help").showModal();
  else if (event.key === "f") at("projector").click();
  else if (event.key === "e") selectNext();
  else if (event.key === "q") at("predict-first").click();
  else if (event.key === "s" && lastReplay()) scheduler.watch(lastReplay());
  else if (event.key === "Escape" && selected) select(null);
  else if (event.key === "Escape" && live) scheduler.interrupt();
  else if (isPauseKey(event)) player.toggle();
  else if (event.key === "ArrowLeft" && player.open) player.step(-1);
  else if (event.key === "ArrowRight" && player.open) player.step(1);
  else return;
  event.preventDefault();
});
