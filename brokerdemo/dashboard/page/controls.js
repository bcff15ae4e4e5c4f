// The buttons of the processes. They always act on the present state, also while a replay is shown.
"use strict";

const DOUBLE_CLICK_MS = 600;

/** Return the handler of a button. Its `action` may put another button in its place, such as Restart for Kill, so the
 * box around them then takes no second click for a moment. */
const oncePerClick = (action) => (event) => {
  const box = event.currentTarget.parentNode;
  if (box.ariaDisabled || event.detail > 1) return;
  box.ariaDisabled = true;
  setTimeout(() => (box.ariaDisabled = null), DOUBLE_CLICK_MS);
  action();
};

/** Give a `box` a button for each of the `verbs` of the process `name`. They call `act(verb)`. */
function drawButtons(box, name, verbs, act, isEnabled = true) {
  if (!hasChanged(box, verbs, isEnabled)) return;
  const buttons = verbs.map((verb) => {
    const text = capitalized(verb);
    const label = verb === "more" ? `More for ${name}` : `${text} ${name}`;
    const onclick = oncePerClick(() => act(verb));
    return button({ class: verb, disabled: !isEnabled, "aria-label": label, onclick }, text);
  });
  replaceKeepingFocus(box, buttons, buttons.at(-1)); // never focus "Kill": a repeated key press must be harmless
}

const signalsFor = (state) => ["kill", state === "paused" ? "resume" : "pause"];

class BrokerControls {
  /** The buttons call `act(verb, target)`. */
  constructor(section, act) {
    this.act = act;
    this.row = element("ul", { class: "buttons" });
    section.querySelector(".scroll").append(this.row);
  }

  /** Draw the buttons for the table's columns, which are the brokers `ids`. */
  draw(ids, values) {
    this.kinds = values.fault_kinds;
    fill(this.row, ids, (box, id) => {
      const broker = values[`broker ${id}`];
      box.dataset.broker = `Broker ${id}`;
      if (!broker || values.remote.includes(id))
        return hasChanged(box, !broker) && setText(box, broker ? "on another host" : "removed");
      const heal = Object.keys(broker.faults).length ? ["heal"] : [];
      const verbs = broker.state === "dead" ? [...heal, "restart"] : [...signalsFor(broker.state), heal[0] ?? "more"];
      const isRestarted = broker.state === "dead" && `restart ${id}` in values; // the command will start it
      const act = (verb) => (verb === "more" ? this.openMore(id) : this.act(verb, id));
      drawButtons(box, `broker ${id}`, verbs, act, values.cluster?.state === "up" && !isRestarted);
    });
  }

  /** Open the dialog of a broker's less common faults. A <select> would inject each fault that an arrow key passes. */
  openMore(id) {
    const choose = (verb, event) => {
      if (event.detail > 1) return; // the first click has opened the dialog
      at("faults-menu").close();
      this.act(verb, id);
    };
    const choices = Object.entries(this.kinds).map(([verb, [name, effect]]) =>
      button({ onclick: (event) => choose(verb, event) }, name, element("span", {}, effect)),
    );
    showDialog("faults-menu", `Broker ${id}`, element("div", { class: "choices" }, choices), "Close");
  }
}
