// Plays the replay of one command about a hundred times slower than real time, and can pause at each event.
//
// The player is closed, `playing`, stopped by the user, or `isFinished`: it has played to the end, and was left there.
// Times that end in S count seconds of the playback, and those in Ms real milliseconds since the fault.
"use strict";

const SPEEDS = { "1/100": 1, "1/200": 0.5, "1/50": 2 };
const FAST_MS_PER_S = 1200; // faster than real time
const LABEL_SHARE = 0.075; // the share of the time axis that one label needs
const SOON_S = 0.001; // tolerance for the slider's rounding

class Player {
  /** `show({causes, step, ms, pace})` draws a moment; `causes` has the event behind each new change, or is null.
   * `ended()` is called at the end of the replay, and `leave()` to return to the live view. */
  constructor(track, controls, { show, leave, ended }) {
    this.parts = [track, controls];
    this.show = show;
    this.ended = ended;
    const control = (text, name, onclick, kind = "") =>
      button({ class: kind, "aria-label": name, title: name, onclick }, text);
    this.playButton = control("❚❚", "Stop", () => this.toggle(), "main play");
    this.slider = element("input", {
      type: "range",
      min: 0,
      step: 0.01,
      "aria-label": "Time in the replay",
      oninput: () => this.seek(Number(this.slider.value)),
    });
    this.marks = element("div", { class: "marks" });
    this.speed = control("1/100", "Speed 1/100", () => this.nextSpeed());
    track.append(this.slider, this.marks);
    controls.append(
      control("◀◀", "One event back", () => this.step(-1)),
      this.playButton,
      control("▶▶", "One event forward", () => this.step(1)),
      this.speed,
      ...(leave ? [button({ onclick: leave }, "Back to live")] : []),
    );
  }

  get open() {
    return !this.parts[0].hidden;
  }

  /** True if no further caption follows. */
  get isAtLastCaption() {
    return this.caption === this.captioned.at(-1);
  }

  /** Load a replay at `atS`. It `plays` from there, unless the user prefers reduced motion. */
  load(replay, atS = 0, plays = true) {
    this.replay = replay;
    this.isFinished = false;
    const last = replay.steps.at(-1);
    this.endS = last.at_s + last.stands_s;
    const served = replay.steps.findLast((step) => step.title && step.event === "first_ack");
    // The time range of the writes chart includes the longest wait.
    this.endMs = Math.max(served?.ms ?? 0, replay.waited_ms ?? 0) * 1.25 || last.ms;
    this.slider.max = this.endS;
    this.captioned = replay.steps.filter((step) => step.title);
    this.moved = movedIn(replay);
    this.losses = lossesIn(replay);
    [this.enlarged = null] = this.losses.keys(); // until the user chooses another partition, or none
    this.drawMarks();
    for (const part of this.parts) part.hidden = false;
    this.redraw(atS);
    if (still.matches || !plays) this.stop();
    else this.play();
  }

  /** Replace the replay with a later edition. A user who has waited at its end sees it go on, if there is more. */
  replace(replay) {
    const { caption, atS, playing, isAtLastCaption, isFinished, enlarged } = this;
    const reached = replay.steps.filter((step) => step.ms <= caption.ms);
    const same = reached.findLast((step) => step.title === caption.title) ?? reached.at(-1);
    const hasMore = replay.steps.some((step) => step.title && step.ms > caption.ms);
    const goesOn = playing || (isAtLastCaption && hasMore);
    this.load(replay, same.at_s + Math.min(atS - caption.at_s, same.stands_s), goesOn);
    if (goesOn) return;
    Object.assign(this, { isFinished, enlarged });
    this.redraw();
  }

  /** Draw a mark on the time axis for each caption. A label that is too close to the previous one is `crowded`. */
  drawMarks() {
    let labelledS = -Infinity;
    this.marks.replaceChildren(
      ...this.captioned.map((step) => {
        const isCrowded = (step.at_s - labelledS) / this.endS < LABEL_SHARE;
        if (step.label && !isCrowded) labelledS = step.at_s;
        const mark = button({
          class: `${isCrowded ? "crowded" : ""} ${step.is_loss ? "loss" : ""}`,
          tabindex: -1,
          title: `${duration(step.ms)}: ${step.title}`,
          onclick: () => {
            this.stop();
            this.seek(step.at_s);
          },
        });
        const share = `${(step.at_s / this.endS) * 100}%`;
        mark.style.left = share;
        if (step.label) mark.append(element("span", {}, step.label, element("small", {}, duration(step.ms))));
        if (step.label) mark.lastChild.style.translate = `-${share}`; // keep labels within the track
        return mark;
      }),
    );
  }

  close() {
    this.stop();
    for (const part of this.parts) part.hidden = true;
  }

  /** Play from the current time, or from the beginning if the replay is at its end. */
  play() {
    if (this.atS >= this.endS) this.seek(0);
    this.setPlaying(true);
    let before = performance.now();
    const run = (this.run = Symbol()); // a frame of an earlier call may still be pending
    const frame = (now) => {
      if (!this.playing || run !== this.run) return;
      this.seek(this.atS + ((now - before) / 1000) * SPEEDS[this.speed.textContent]);
      before = now;
      if (this.atS < this.endS) return requestAnimationFrame(frame);
      this.stop();
      this.isFinished = true;
      this.ended();
    };
    requestAnimationFrame(frame);
  }

  stop() {
    this.setPlaying(false);
  }

  toggle() {
    this.playing ? this.stop() : this.play();
  }

  setPlaying(isPlaying) {
    this.playing = isPlaying;
    setText(this.playButton, isPlaying ? "❚❚" : "▶");
    this.playButton.ariaLabel = this.playButton.title = isPlaying ? "Stop" : "Play";
  }

  nextSpeed() {
    const names = Object.keys(SPEEDS);
    const next = names[(names.indexOf(this.speed.textContent) + 1) % names.length];
    setText(this.speed, next);
    for (const name of ["aria-label", "title"]) this.speed.setAttribute(name, `Speed ${next}`);
  }

  /** Step to the next or the previous event that has a caption. */
  step(direction) {
    this.stop();
    const next = this.captioned.findLastIndex((step) => step.at_s <= this.atS + SOON_S) + direction;
    this.seek(this.captioned[Math.min(this.captioned.length - 1, Math.max(0, next))].at_s);
    if (next === this.captioned.length) this.ended();
  }

  /** Redraw the replay from scratch at the playback time `atS`, by default the current one. */
  redraw(atS = this.atS) {
    this.index = -1;
    this.seek(atS);
  }

  /** Show the replay at the playback time `atS`. */
  seek(atS) {
    this.isFinished &&= atS === this.atS;
    this.atS = Math.max(0, Math.min(atS, this.endS));
    this.slider.value = this.atS;
    const { steps } = this.replay;
    const index = steps.findLastIndex((step) => step.at_s <= this.atS + SOON_S);
    const causes = index === this.index ? null : this.go(index);
    this.caption = steps.slice(0, index + 1).findLast((step) => step.title) ?? steps[0];
    this.captioned.forEach((step, number) => {
      const mark = this.marks.children[number];
      mark.classList.toggle("passed", step.at_s <= this.atS + SOON_S);
      mark.classList.toggle("here", step === this.caption);
    });
    const ms = this.msAt(index);
    this.slider.setAttribute("aria-valuetext", `${duration(ms)}: ${this.caption.title}`);
    this.show({ causes, step: this.caption, ms, pace: this.paceAt(index) });
  }

  /** Update `values` to the state at step `index`. Return the event behind each change. */
  go(index) {
    // To go backwards, start again from the beginning: steps record only their changes.
    const goesOn = index > this.index && this.index >= 0;
    if (!goesOn) this.values = { ...this.replay.before };
    let causes = {};
    for (const step of this.replay.steps.slice(goesOn ? this.index + 1 : 0, index + 1)) {
      apply(this.values, step.changes);
      if (step.title) causes = {}; // after a jump, highlight only the last captioned event
      for (const key in step.changes) causes[key] = step.event;
    }
    this.index = index;
    return causes;
  }

  /** Say how the playback passes over a long wait, and keep saying so at the step after it. */
  paceAt(index) {
    const [here, next] = [this.replay.steps[index], this.replay.steps[index + 1]];
    const leavesS = here.at_s + here.stands_s;
    if (!next || this.atS <= leavesS + SOON_S) return here.skipped_ms ? `skipped ${duration(here.skipped_ms)}` : "";
    if (next.skipped_ms) return `skipping ${duration(next.skipped_ms)}`;
    return next.ms - here.ms > FAST_MS_PER_S * (next.at_s - leavesS + 0.1) ? "fast forward" : "";
  }

  /** Return the real milliseconds since the fault. The clock stops at each caption and runs between them. */
  msAt(index) {
    const { steps } = this.replay;
    const [here, next] = [steps[index], steps[index + 1]];
    if (!next) return here.ms;
    const leavesS = here.at_s + here.stands_s;
    const share = (this.atS - leavesS) / (next.at_s - leavesS || 1);
    return here.ms + Math.min(1, Math.max(0, share)) * (next.ms - here.ms);
  }
}

/** Return the first offset that each partition loses during a replay, in the order of their names. */
function lossesIn({ t0_ms, steps }) {
  const values = Object.assign({}, ...steps.map((step) => step.changes));
  const offsets = keysOf(values, "lost ").map((name) => [name, lostSince(t0_ms, name, values)[0]?.from]);
  return new Map(offsets.filter(([, offset]) => offset !== undefined));
}

/** Return the partitions whose leader changes during a replay or, if there are none, those whose replicas do. */
function movedIn({ before, steps }) {
  const changed = (field) => {
    const names = new Set();
    for (const { changes } of steps)
      for (const name of keysOf(changes, "partition "))
        if (`${changes[`partition ${name}`]?.[field]}` !== `${before[`partition ${name}`]?.[field]}`) names.add(name);
    return names;
  };
  const led = changed("leader");
  return led.size ? led : changed("replicas");
}
