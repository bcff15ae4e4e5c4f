// "Predict first": asks questions before a replay, and afterwards compares the answers with the outcome.
"use strict";

class Predict {
  constructor() {
    this.isOn = false;
    this.answers = new Map(); // the chosen answers of each fault, by question
    this.title = element("h2", { id: "predict-title", tabindex: -1, autofocus: true });
    this.list = element("div", { class: "questions" });
    this.next = button({ class: "main", onclick: () => this.dialog.close() });
    this.dialog = element("dialog", { id: "predict", "aria-labelledby": "predict-title" }, this.title, this.list, this.next);
    document.body.append(this.dialog);
  }

  /** Show what `happened`, ask about its consequences, and call `then` when the dialog is closed. */
  ask(id, happened, questions, then) {
    const chosen = [];
    this.answers.set(id, chosen);
    this.open(
      `${happened} What will happen?`,
      "Show it",
      questions.map(({ ask, answers }, number) => {
        const buttons = answers.map((answer, index) => {
          const choose = () => {
            chosen[number] = index;
            buttons.forEach((button, other) => button.setAttribute("aria-pressed", other === index));
          };
          return button({ "aria-pressed": "false", onclick: choose }, answer);
        });
        return element("fieldset", {}, element("legend", {}, ask), ...buttons);
      }),
      then,
    );
  }

  /** Show the actual outcome above each prediction, and call `then` once that is closed or if nothing was predicted. */
  compare(id, questions, then) {
    const chosen = this.answers.get(id) ?? [];
    const outcomes = questions.flatMap(({ ask, answers, truth, was }, number) => {
      if (chosen[number] === undefined) return [];
      const [kind, mark] = truth === null ? ["", "?"] : chosen[number] === truth ? ["passed", "✓"] : ["failed", "✗"];
      const outcome = truth === null ? "not known yet" : was === answers[truth] ? was : `${answers[truth]}: ${was}`;
      const prediction = element("small", {}, element("b", {}, mark), ` You predicted: ${answers[chosen[number]]}`);
      return element("p", { class: kind }, element("span", {}, ask), element("strong", {}, outcome), prediction);
    });
    if (!outcomes.length) return then();
    // Only the predictions that are still open are compared again, after the next replay.
    this.answers.set(id, chosen.map((index, number) => (questions[number].truth === null ? index : undefined)));
    this.open("Was it so?", "Close", outcomes, then);
  }

  /** Close the dialog without continuing, because what it asks about is outdated. */
  dismiss() {
    this.dialog.onclose = null;
    this.dialog.close();
  }

  open(title, next, lines, then) {
    setText(this.title, title);
    setText(this.next, next);
    this.list.replaceChildren(...lines);
    this.dialog.onclose = then;
    if (!this.dialog.open) this.dialog.showModal();
  }
}
