"""Which alerts count for a fault, and when their absence proves nothing."""

import math

from brokerdemo.testing.harness.alerts.history import History, Period

S = 10**9
BLIND = "Prometheus was not scraping or not evaluating for a part of the time"


class Lab:
    """Plays Prometheus, with an interval of a second. The expression of a rule is its name."""

    def __init__(self, selectors=None, *, lacking=(), records=(), for_s=3, from_start=()):
        self.selectors = selectors or {"Down": ["up"]}
        self.history = History(self.selectors, 1000)
        self.history.unmatched &= set(lacking)
        self.records, self.for_s, self.now_s, self.errors = records, for_s, 100, {}
        self.stamps = {"scraped": 0, "evaluated": 0}
        self.passes(2, *from_start)
        self.history.began_ns = self.now_ns

    @property
    def now_ns(self):
        return self.now_s * S

    def passes(self, seconds, *alerts, works=("scraped", "evaluated")):
        """Let time pass with these alerts, each a name, a state and a broker. Return the changes."""
        changes = []
        for _ in range(seconds):
            self.now_s += 1
            self.stamps |= dict.fromkeys(works, self.now_s)
            rules = [self._rule(name, alerts) for name in self.selectors]
            group = {"file": "f", "name": "g", "interval": 1, "lastEvaluation": f"{self.stamps['evaluated']:09}"}
            changes += self.history.observe([group | {"rules": rules}], f"{self.stamps['scraped']:09}", self.now_ns)
        return changes

    def _rule(self, name, alerts):
        active = [{"state": state, "labels": {"broker": b}, "annotations": {}} for n, state, b in alerts if n == name]
        kind = "recording" if name in self.records else "alerting"
        rule = {"name": name, "query": name, "type": kind, "duration": self.for_s, "alerts": active}
        return rule | {"lastError": self.errors.get(name, "")}

    def fault(self, lasts_s=math.inf):
        return Period(self.now_ns + 1, self.now_ns + lasts_s * S)

    def doubts(self, period, name="", **options):
        return self.history.doubts(period, self.now_ns, name, **options)


PENDING, FIRING = ("Down", "pending", "1"), ("Down", "firing", "1")


def test_an_alert_has_its_three_times():
    lab = Lab()
    fault = lab.fault()
    changes = lab.passes(2) + lab.passes(3, PENDING) + lab.passes(4, FIRING) + lab.passes(1)
    assert changes == [("Down", "pending"), ("Down", "firing"), ("Down", "inactive")]
    (alert,) = lab.history.fired(fault)
    assert [fault.ms(t_ns) for t_ns in (alert.pending_ns, alert.fired_ns, alert.cleared_ns)] == [3000, 6000, 10000]
    assert lab.doubts(fault) == []


def test_an_alert_of_the_previous_fault_is_not_credited_even_if_it_fires_later():
    lab = Lab()
    lab.passes(1, PENDING)
    second = lab.fault()
    lab.passes(5, FIRING)
    assert lab.history.fired(second) == []
    assert lab.doubts(second) == lab.doubts(second, "Down") == ["Down was active before the fault"]
    lab.passes(1, FIRING, ("Down", "firing", "2"))
    assert [alert.labels for alert in lab.history.fired(second)] == [{"broker": "2"}]


def test_a_watchdog_casts_doubt_only_on_itself():
    lab = Lab()
    lab.passes(1, FIRING)
    lab.history.began_ns = lab.now_ns + 1
    fault = lab.fault()
    lab.passes(5, FIRING)
    assert (lab.history.fired(fault), lab.doubts(fault)) == ([], [])
    assert lab.doubts(fault, "Down") == ["Down was active before the fault"]


def test_a_for_that_outlasts_the_fault_proves_silence_but_no_blind_spot():
    lab = Lab(for_s=180)
    fault = lab.fault(lasts_s=10)
    lab.passes(1)
    lab.passes(9, PENDING)
    doubt = ["Down was pending since +2.00 s, but needs 3m"]
    assert lab.doubts(fault, wants_silence=True) == doubt
    lab.passes(1)
    assert (lab.doubts(fault), lab.doubts(fault, wants_silence=True)) == (doubt, [])


def test_an_alert_that_clears_by_itself_during_the_fault_has_had_its_chance():
    lab = Lab()
    fault = lab.fault(lasts_s=30)
    lab.passes(2, PENDING)
    lab.passes(28)
    lab.passes(2, PENDING)  # because of the recovery
    lab.passes(1)
    assert lab.doubts(fault, "Down") == []


def test_silence_proves_nothing_while_prometheus_does_not_work():
    for works in (["scraped"], ["evaluated"]):
        lab = Lab()
        fault = lab.fault()
        lab.passes(10, works=works)
        lab.passes(1)
        later = lab.fault()
        lab.passes(5)
        assert (lab.doubts(fault), lab.doubts(later)) == ([BLIND], [])
    lab.now_s += 10  # it does not even answer
    assert lab.doubts(later) == [BLIND]


def test_a_fault_that_is_followed_at_once_is_not_judged():
    lab = Lab()
    fault = lab.fault()._replace(next_ns=lab.now_ns + S)
    lab.passes(5)
    assert lab.doubts(fault) == ["the next fault began within two scrape intervals"]


def test_a_rule_that_lacks_series_never_fires():
    selectors = {"Absent": ['pods{app="kafka"}', "up"], "Other": ['up{env="prod"}'], "Down": ["up"]}
    lab = Lab(
        selectors, lacking=["pods", 'pods{app="kafka"}', 'up{env="prod"}'], from_start=[("Absent", "pending", "")]
    )
    fault = lab.fault()
    assert lab.passes(5, ("Absent", "firing", "")) == []
    assert lab.history.not_judged == {"Absent": "needs pods", "Other": 'needs up{env="prod"}'}
    assert (lab.history.fired(fault), lab.doubts(fault)) == ([], [])
    assert lab.doubts(fault, "Absent") == ["Absent needs pods"]


def test_a_rule_that_reacts_although_it_lacks_a_series_is_judged():
    lab = Lab({"Down": ["maintenance", "up"]}, lacking=["maintenance"])
    fault = lab.fault()
    assert lab.history.not_judged == {"Down": "needs maintenance"}
    lab.passes(5, FIRING)
    assert ([alert.name for alert in lab.history.fired(fault)], lab.history.not_judged) == (["Down"], {})


def test_a_misspelt_series_gets_a_hint():
    name = "kafka_controller_kafkacontroller_offlinepartition{}count"
    lab = Lab({"Typo": [name.format("")]}, lacking=[name.format("")])
    assert lab.history.not_judged["Typo"].endswith(f"(did you mean {name.format('s')}?)")


def test_an_alert_after_the_repair_or_without_a_fault_detects_nothing():
    lab = Lab()
    lab.passes(2, FIRING)
    lab.passes(1)
    fault = lab.fault()._replace(healed_ns=lab.now_ns + 3 * S)
    lab.passes(3, FIRING, ("Down", "firing", "2"))
    lab.passes(1, ("Down", "firing", "3"))
    assert [lab.history.why_no_detection(alert, fault, fault.began_ns) for alert in lab.history.fired(fault)] == [
        "also fired before the first fault",
        "",
        "became active only after the fault was undone",
    ]


def test_nothing_is_judged_if_no_rule_is():
    lab = Lab(lacking=["up"])
    assert lab.doubts(lab.fault(), wants_silence=True) == ["Down needs up"]


def test_an_alert_needs_what_its_recording_rules_need():
    records = {"gone": ["pods"], "lagging": ["up"], "all": ["up"], "cycle": ["cycle"]}
    alerts = {"A": ["gone"], "B": ['lagging{a="b"}'], "C": ['all{a="b"}'], "D": ["cycle"], "E": ['ALERTS{a="b"}']}
    lacking = ["pods", "lagging", 'lagging{a="b"}', 'all{a="b"}', "cycle", "ALERTS", 'ALERTS{a="b"}']
    lab = Lab(records | alerts, lacking=lacking, records=records)
    assert lab.history.not_judged == {"A": "needs pods", "C": 'needs all{a="b"}'}


def test_a_rule_that_has_failed_once_is_not_judged():
    lab = Lab()
    lab.errors["Down"] = "many-to-many matching"
    lab.passes(1)
    lab.errors.clear()
    lab.passes(1)
    assert lab.history.not_judged == {"Down": "cannot be evaluated: many-to-many matching"}
