// Decides which rows the table has: topics with problems or traffic come first, and idle ones are folded.
"use strict";

const ROWS_MAX = 6; // the projector shows this many partitions, and a longer table folds its idle topics
const SHORT_NAME = 7; // a topic name with more characters does not fit into a row
const TRAFFIC_FOR_MS = 60_000;
const CURRENT_WITHIN_MS = 5000; // a topic's traffic is current if its last write is this close to the latest of all
// Each is a bit, so one reason to show a topic outweighs all lesser ones together.
const WEIGHTS = { down: 16, silent: 8, traffic: 4, problem: 2, records: 1 };

const topicOf = (partition) => partition.slice(0, partition.lastIndexOf("/"));

class Topics {
  constructor() {
    this.writtenMs = new Map(); // when a log of each topic last grew
    this.isOpen = new Map(); // the topics that the user has opened or folded
    this.weights = new Map();
    this.isHeld = false; // true while the pointer is over the rows, which must then stay in their places
    this.choice = ""; // the topic that the user has chosen for the projector
  }

  /** Note which logs the `changes` make longer than they are in `values`. */
  noteTraffic(values, changes) {
    for (const [key, log] of Object.entries(changes))
      if (key.startsWith("log ") && log?.[1] > values[key]?.[1])
        this.writtenMs.set(topicOf(key.split(" ")[1]), performance.now());
  }

  /** Return the topics in order, as {name, partitions, isOpen}. A replay passes the partitions that it `moves`. */
  arrange(values, moves) {
    const all = keysOf(values, "partition ");
    const topics = Map.groupBy(all, topicOf);
    if (!this.isHeld) {
      const owned = valuesOf(values, "group ").flatMap(ownedBySilent);
      this.silent = new Set(owned.map(topicOf)); // the topics that have a silent consumer
      this.weights = new Map([...topics].map(([name, own]) => [name, this.weigh(name, own, values, moves)]));
      // The weight from which a topic is open. A long table opens those with a problem or more, or else the heaviest.
      this.openFrom = all.length > ROWS_MAX ? Math.min(WEIGHTS.problem, Math.max(...this.weights.values())) : 0;
    }
    const weight = (name) => this.weights.get(name) ?? -1;
    const isOpen = (name) => topics.size === 1 || (this.isOpen.get(name) ?? weight(name) >= this.openFrom);
    const names = [...topics.keys()].sort((a, b) => weight(b) - weight(a));
    return names.map((name) => ({ name, partitions: topics.get(name), isOpen: isOpen(name) }));
  }

  /** Return the sum of a topic's `WEIGHTS`. In a replay, the partitions that it `moves` count as its problems. */
  weigh(topic, partitions, values, moves) {
    const isDown = (name) =>
      values[`partition ${name}`].leader < 0 || values[`problems ${name}`]?.outage === "rejecting";
    const has = {
      down: !moves && partitions.some(isDown),
      traffic: performance.now() - this.writtenMs.get(topic) < TRAFFIC_FOR_MS,
      problem: partitions.some((name) => (moves ? moves.has(name) : `problems ${name}` in values)),
      silent: this.silent.has(topic),
      records: partitions.some((name) => logsOf(name, values).highWatermark > 0),
    };
    return sum(Object.keys(has).map((key) => has[key] * WEIGHTS[key]));
  }

  /** Return the projector's topic, and its partitions. If not all fit, those that move, or have a problem or
   * a loss, are shown. A producer that waits in one of the `gaps` counts as traffic. */
  projected(topics, values, { moves, gaps, lostSinceMs, selected }) {
    const latestMs = Math.max(...this.writtenMs.values());
    const hasLoss = (name) => lostSince(lostSinceMs, name, values).length > 0;
    // Each reason, the strongest first, narrows the choice unless no topic has it.
    const reasons = [
      ({ name }) => name === this.choice,
      ({ partitions }) => partitions.includes(selected),
      ({ name }) => this.silent.has(name),
      ({ name, partitions }) =>
        latestMs - this.writtenMs.get(name) < CURRENT_WITHIN_MS || partitions.some((one) => gaps.has(one)),
      ({ partitions }) => partitions.some(hasLoss),
      ({ name }) => this.weights.get(name) & WEIGHTS.records,
    ];
    const [topic] = reasons.reduce((best, holds) => (best.some(holds) ? best.filter(holds) : best), topics);
    const matters = (name) => hasLoss(name) || (moves ? moves.has(name) : `problems ${name}` in values);
    const shown = topic?.partitions.toSorted((a, b) => matters(b) - matters(a)).slice(0, ROWS_MAX) ?? [];
    return [topic, shown.sort(naturally)];
  }
}

/** The heading above a topic's partitions, which folds them. */
class TopicRow {
  constructor(name, columns, hasGroup, toggle) {
    this.name = name;
    this.facts = element("small");
    this.button = button({ onclick: toggle, title: name }, element("b", {}, name), this.facts);
    this.group = new GroupLabel();
    const group = hasGroup && element("td", { class: "consumer" }, this.group.parts);
    this.line = element("tr", { class: "topic" }, element("td", { colspan: columns }, this.button), group);
  }

  /** Draw the number of partitions and of their problems, and the topic's producers and groups. */
  draw({ partitions, isOpen }, values, writers, readers) {
    // A planned move is no problem, although Kafka has a metric for it.
    const isProblem = ({ outage, counts = [] } = {}) => outage || counts.some((one) => one !== "ReassigningPartitions");
    const problems = partitions.filter((name) => isProblem(values[`problems ${name}`])).length;
    const moving = partitions.filter((name) => `move ${name}` in values).length;
    this.button.setAttribute("aria-expanded", isOpen);
    this.facts.classList.toggle("unstable", problems > 0);
    const facts = [
      problems && `${problems} with a problem`,
      moving && `${moving} moving`,
      writers.length && `written by ${writers.join(", ")}`,
      readers.length && `read by ${readers.join(", ")}`,
    ];
    setText(this.facts, [plural(partitions.length, "partition"), ...facts.filter(Boolean)].join(", "));
  }
}
