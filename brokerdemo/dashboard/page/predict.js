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
    const answered = questions.filter(({ truth }, number) => truth !== null && chosen[number] !== undefined);
    if (!answered.length) return then();
    this.answers.set(id, []); // compare only once
    this.open(
      "Was it so?",
      "Close",
      answered.map((question) => {
        const { ask, answers, truth, was } = question;
        const index = chosen[questions.indexOf(question)];
        const isRight = index === truth;
        return element(
          "p",
          { class: isRight ? "passed" : "failed" },
          element("span", {}, ask),
          element("strong", {}, was === answers[truth] ? was : `${answers[truth]}: ${was}`),
          element("small", {}, element("b", {}, isRight ? "✓" : "✗"), ` You predicted: ${answers[index]}`),
        );
      }),
      then,
    );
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
