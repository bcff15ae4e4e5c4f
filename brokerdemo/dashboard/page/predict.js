// "Predict first": asks questions before a replay, and afterwards compares the answers with the outcome.
"use strict";

class Predict {
  isOn = false;
  answers = new Map(); // the chosen answers of each fault, by question

  /** Show what `happened`, ask about its consequences, and call `then` when the dialog is closed. */
  ask(id, happened, questions, then) {
    const chosen = [];
    this.answers.set(id, chosen);
    const fieldsets = questions.map(({ ask, answers }, number) => {
      const choose = (index) => () => {
        chosen[number] = index;
        buttons.forEach((button, other) => (button.ariaPressed = other === index));
      };
      const buttons = answers.map((text, index) => button({ "aria-pressed": "false", onclick: choose(index) }, text));
      return element("fieldset", {}, element("legend", {}, ask), buttons);
    });
    showDialog("predict", `${happened} What will happen?`, element("div", {}, fieldsets), "Show it", then);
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
    showDialog("predict", "Was it so?", element("div", {}, outcomes), "Close", then);
  }

  /** Close the dialog without continuing, because what it asks about is outdated. */
  dismiss() {
    at("predict").onclose = null;
    at("predict").close();
  }
}
