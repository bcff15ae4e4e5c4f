// The buttons under the brokers. They always act on the present state, also while a replay is shown.
"use strict";

class BrokerControls {
  /** The buttons call `act(verb, target)`. */
  constructor(section, act) {
    this.act = act;
    this.row = element("div", { class: "buttons" });
    section.querySelector(".scroll").append(this.row);
    section.append(this.buildMore());
  }

  /** Draw the buttons for the table's columns, which are the brokers `ids`. */
  draw(ids, values) {
    this.kinds = values.fault_kinds;
    if (`${ids}` !== this.ids)
      this.row.replaceChildren(...ids.map((id) => element("div", { "data-broker": `Broker ${id}` })));
    this.ids = `${ids}`;
    ids.forEach((id, column) => {
      const [buttons, broker] = [this.row.children[column], values[`broker ${id}`]];
      const isRestarted = broker?.state === "dead" && `restart ${id}` in values; // the command will start it
      if (broker && !values.remote.includes(id))
        return this.drawButtons(buttons, id, broker, values.cluster?.state === "up" && !isRestarted);
      buttons.dataset.drawn = "";
      setText(buttons, broker ? "on another host" : "removed");
    });
  }

  /** Draw the buttons that apply to a broker's state. They are replaced only when that changes, so no click is lost. */
  drawButtons(buttons, id, broker, isEnabled) {
    const now = `${broker.state} ${isEnabled} ${Object.keys(broker.faults)}`;
    if (buttons.dataset.drawn === now) return;
    buttons.dataset.drawn = now;
    const choice = (verb, text, label = `${text} broker ${id}`, onclick = () => this.act(verb, id)) =>
      button({ class: verb, disabled: !isEnabled, "aria-label": label, onclick }, text);
    const hadFocus = buttons.contains(document.activeElement);
    const more = choice("more", "More", `More for broker ${id}`, () => this.openMore(id));
    const heal = Object.keys(broker.faults).length ? choice("heal", "Heal") : null;
    const process = broker.state === "paused" ? choice("resume", "Resume") : choice("pause", "Pause");
    const choices =
      broker.state === "dead" ? [heal, choice("restart", "Restart")] : [choice("kill", "Kill"), process, heal ?? more];
    buttons.replaceChildren(...choices.filter(Boolean));
    if (hadFocus) buttons.lastChild.focus(); // never focus "Kill": a repeated key press must be harmless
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
