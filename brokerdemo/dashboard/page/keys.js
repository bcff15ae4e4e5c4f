// The keyboard shortcuts.
"use strict";

const PROMPT_MS = 5000;
const VERBS = {
  k: () => "kill",
  r: () => "restart",
  p: (id) => (id ? signalsFor(present.values[`broker ${id}`]?.state)[1] : "pause or resume"),
};

/** Handle a key of a command such as `k 1 2`. What has been typed is a part of its prompt, and ends with that. */
function typeCommand(event) {
  const { key, digits } = notice?.typed ?? {};
  if (Object.hasOwn(VERBS, event.key)) return promptFor(event.key, "");
  if (!key) return;
  announce(null);
  const id = /^\d$/.test(event.key) ? digits + event.key : event.key === "Enter" && digits;
  if (!id) return;
  event.preventDefault();
  // Another id may begin with these digits, as 12 does with 1.
  const isPrefix = keysOf(present.values, "broker ").some((other) => other !== id && other.startsWith(id));
  if (isPrefix && event.key !== "Enter") promptFor(key, id);
  else act(VERBS[key](id), Number(id));
}

function promptFor(key, digits) {
  const verb = VERBS[key](digits);
  const title = digits
    ? `Press Enter to ${verb} broker ${digits}, or type another digit.`
    : `Type the broker to ${verb}.`;
  announce({ title, detail: "Any other key cancels.", typed: { key, digits } }, PROMPT_MS);
}

/** Return true for the space bar during a replay. It then presses no button; Enter still does. */
const isPauseKey = (event) => event.key === " " && player.open && !document.querySelector("dialog[open]");

// Some browsers press the focused button when the key is released.
document.addEventListener("keyup", (event) => isPauseKey(event) && event.preventDefault());
// A button that the mouse has pressed gives up the focus. Otherwise a space just before or after a replay repeats it.
document.addEventListener("click", (event) => event.detail > 0 && event.target.closest("button")?.blur(), true);

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target.closest("select") && !isPauseKey(event)) return;
  if (command && event.key !== "Shift") typeCommand(event);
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
