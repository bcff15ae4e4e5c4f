// "Predict first": asks questions before a replay, and afterwards compares the answers with the outcome.
"use strict";

class Predict {
  isOn = false;
  answers = new Map(); // the chosen answers of each fault, by question
  compared = null; // the arguments of the last `compare`, unless questions were asked since

  /** Show what `happened`, ask about its consequences, and call `then` when the dialog is closed. */
  ask(id, happened, questions, then) {
    const chosen = [];
    this.compared = null;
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

  /** Show the actual outcome above each prediction, and call `then` once that is closed or if there is no news. */
  compare(id, questions, then) {
    const chosen = this.answers.get(id) ?? [];
    const isNews = hasChanged(chosen, questions); // after the next replay, they are compared again only if it differs
    if (!chosen.length || !isNews) return then();
    const outcomes = questions.flatMap(({ ask, answers, truth, was }, number) => {
      if (chosen[number] === undefined) return [];
      const [kind, mark] = truth === null ? ["", "?"] : chosen[number] === truth ? ["passed", "✓"] : ["failed", "✗"];
      const known = was === answers[truth] ? was : `${answers[truth]}: ${was}`;
      const outcome = truth === null ? `not known yet${was ? `: ${was} so far` : ""}` : known;
      const prediction = element("small", {}, element("b", {}, mark), ` You predicted: ${answers[chosen[number]]}`);
      return element("p", { class: kind }, element("span", {}, ask), element("strong", {}, outcome), prediction);
    });
    showDialog("predict", "Was it so?", element("div", {}, outcomes), "Close", then);
    this.compared = { id, then };
  }

  /** Correct the outcome if it is on the screen. */
  update() {
    const { id, then } = this.compared ?? {};
    const questions = at("predict").open && faultOf(id)?.questions;
    if (questions && this.answers.get(id).drawn !== JSON.stringify(questions)) this.compare(id, questions, then);
  }

  /** Close the dialog without continuing, because what it asks about is outdated. */
  dismiss() {
    at("predict").onclose = null;
    at("predict").close();
  }
}
