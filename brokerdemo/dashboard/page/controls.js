// The buttons of the processes. They always act on the present state, also while a replay is shown.
"use strict";

/** Give a `box` a button for each of the `verbs` of the process `name`. They call `act(verb)`. */
function drawButtons(box, name, verbs, act, isEnabled = true) {
  if (!hasChanged(box, verbs, isEnabled)) return;
  const buttons = verbs.map((verb) => {
    const label = `${capitalized(verb)} ${verb === "more" ? "for " : ""}${name}`;
    return button({ class: verb, disabled: !isEnabled, "aria-label": label, onclick: () => act(verb) }, capitalized(verb));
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
    section.append(this.buildMore());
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

  /** Build the dialog for the less common faults. A <select> would inject each fault that an arrow key passes. */
  buildMore() {
    // Focus the title first, so that a repeated key press does not inject a fault.
    this.moreTitle = element("h2", { id: "more-title", tabindex: -1, autofocus: true });
    this.choices = element("div", { class: "choices" });
    const close = element("form", { method: "dialog" }, element("button", { class: "main" }, "Close"));
    this.more = element("dialog", { "aria-labelledby": "more-title" }, this.moreTitle, this.choices, close);
    return this.more;
  }

  /** Open the dialog of the less common faults for a broker. */
  openMore(id) {
    const choose = (verb) => {
      this.more.close();
      this.act(verb, id);
    };
    this.choices.replaceChildren(
      ...Object.entries(this.kinds).map(([verb, [name, effect]]) =>
        button({ onclick: () => choose(verb) }, name, element("span", {}, effect)),
      ),
    );
    setText(this.moreTitle, `Broker ${id}`);
    this.more.showModal();
  }
}
