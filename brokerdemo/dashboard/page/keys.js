// The keyboard shortcuts.
"use strict";

const PROMPT_MS = 5000;
let typed = null; // {verb, digits} of a command whose broker is not complete yet
const VERBS = {
  k: () => "kill",
  r: () => "restart",
  p: (id) => (present.values[`broker ${id}`]?.state === "paused" ? "resume" : "pause"),
};

/** Continue a command such as `k 1 2`. It is sent once no other broker begins with its digits, or with Enter. */
function typeCommand(event) {
  const before = typed;
  typed = VERBS[event.key] ? { verb: VERBS[event.key], digits: "" } : null;
  if (!before || (before.prompt && notice !== before.prompt)) return;
  if (before.prompt) announce(null);
  const isEnter = event.key === "Enter" && before.digits;
  if (!isEnter && !/^\d$/.test(event.key)) return;
  event.preventDefault();
  const digits = before.digits + (isEnter ? "" : event.key);
  const isPrefix = keysOf(present.values, "broker ").some((id) => id !== digits && id.startsWith(digits));
  if (isEnter || !isPrefix) return act(before.verb(digits), Number(digits));
  const prompt = { title: `Press Enter to ${before.verb(digits)} broker ${digits}, or type another digit.` };
  typed = { ...before, digits, prompt };
  scheduler.interrupt();
  announce(prompt, PROMPT_MS);
}

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target.closest("select")) return;
  const isControl = event.target.closest("button, a");
  if (command && event.key !== "Shift") typeCommand(event);
  if (event.key === "?") at("help").showModal();
  else if (event.key === "f") at("projector").click();
  else if (event.key === "q") at("predict-first").click();
  else if (event.key === "s" && lastFault()) scheduler.watch(lastFault());
  else if (event.key === "Escape" && selected) select(null);
  else if (event.key === "Escape" && live) scheduler.interrupt();
  else if (event.key === " " && player.open && !isControl) player.toggle();
  else if (event.key === "ArrowLeft" && player.open) player.step(-1);
  else if (event.key === "ArrowRight" && player.open) player.step(1);
  else return;
  event.preventDefault();
});
