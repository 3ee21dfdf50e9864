"""The rule for replicas, on simulated time. `test_in_sync_faults.py` has such situations on real servers."""

from dataclasses import dataclass
from math import inf

import pytest

from echomq.wire.in_sync import LEAST_PATIENCE_S, InSync
from echomq.wire.replica_reports import NO_WITNESSES, AttachedReplicas, Witnesses

ROUND_TRIP_S = 0.001


@dataclass
class Replica:
    delay_s: float = 0.002
    state: str = "online"
    """As the primary lists it: "online", "new" (no offset yet), "loading", "syncing", or "" if it is not connected."""
    silent_at: float = inf
    """When the primary last heard from it."""
    dead_at: float = inf
    """When the witnesses last heard from it."""

    def confirms_at(self, written_at):
        at = written_at + self.delay_s
        return at if self.state in ("online", "new") and at < self.silent_at else inf


class World:
    """A primary, and one process that sends to it. The majority is heard every two seconds, until `split_at`."""

    def __init__(self, *replicas, witnesses=True, least=0):
        self.now, self.split_at, self.round_trip_s = 1_000.0, inf, ROUND_TRIP_S
        self.replicas, self.has_witnesses = list(replicas), witnesses
        self.rule, self.checks = InSync(least), []

    def freeze(self, replica):
        replica.silent_at = replica.dead_at = self.now

    def kill(self, replica):
        self.freeze(replica)
        replica.state = ""

    def split(self, *far):
        self.split_at = self.now
        for replica in far:
            self.freeze(replica)

    def new_process(self):
        self.rule = InSync()

    def _attached(self):
        def lags(*states):
            return tuple(int(max(0, self.now - each.silent_at)) for each in self.replicas if each.state in states)

        return AttachedReplicas(lags("online"), lags("new", "loading"), len(lags("syncing")))

    def _witnesses(self, check):
        if not self.has_witnesses:
            return NO_WITNESSES
        if not check.needs_witnesses:  # as on a cluster
            return Witnesses()
        heard_at = min(check.began, self.split_at) // 2 * 2
        return Witnesses(heard_at, tuple(min(check.began, each.dead_at) for each in self.replicas))

    def check(self, sent_at):
        """Make one round trip for a write of `sent_at`, and return whether that confirms it."""
        rule = self.rule
        self.checks.append(check := rule.next_check(self.now))
        self.now = written_at = self.now + self.round_trip_s
        times = sorted(each.confirms_at(sent_at) for each in self.replicas) + [inf] * 3
        if check.replicas:
            self.now = max(written_at, min(times[check.replicas - 1], written_at + check.seconds))
        confirmed = sum(at <= self.now for at in times) if check.replicas else 0
        if check.reads:
            rule.read(check, self._attached(), self._witnesses(check))
        if check.replicas:
            rule.record_wait(check, confirmed, written_at, self.now)
        return confirmed >= rule.wanted

    def send(self):
        """Return how long a send takes, or infinity if it fails."""
        began = self.now
        if began >= self.rule.idle_until():
            while not self.check(began + self.round_trip_s):
                if max(self.now - began, self.rule.suspected_s) >= LEAST_PATIENCE_S:
                    return inf
        return self.now - began

    def send_for(self, seconds, every_s=0.02):
        end, took = self.now + seconds, []
        while self.now < end:
            took.append(self.send())
            self.now += every_s
        return took

    def is_waited_for(self, replica):
        """Return whether the next send waits for the replica, if that is a little late for once."""
        usual_s, replica.delay_s = replica.delay_s, 0.7
        took = self.send()
        replica.delay_s = usual_s
        return took >= 0.7


def running(*replicas, **options):
    world = World(*replicas, **options)
    world.send_for(7)
    return world


def stalls(took, over_s=0.3):
    return [round(each, 1) for each in took if each > over_s]


class TestReplicasThatKeepUp:
    @pytest.mark.parametrize("witnesses", [True, False])
    def test_first_send_waits_for_every_replica(self, witnesses):
        world = World(Replica(), last := Replica(), witnesses=witnesses)
        assert world.is_waited_for(last)

    @pytest.mark.parametrize("others", [[], ["online"], ["new"]])
    def test_first_send_waits_for_a_replica_that_is_listed_without_an_offset(self, others):
        world = World(*(Replica(state=state) for state in others), Replica(0.03, "new"), witnesses=False)
        assert 0.03 < world.send() < 0.1
        assert world.rule.wanted == len(world.replicas)

    def test_replica_stays_untried_if_another_connection_lists_it_too(self):
        rule = InSync()
        for check in (rule.next_check(100), rule.next_check(100)):
            rule.read(check, AttachedReplicas(new_lags=(0,)), NO_WITNESSES)
        assert rule.wanted == 1

    def test_primary_is_asked_about_its_replicas_once_a_second(self):
        for world in (running(), running(Replica())):
            world.checks.clear()
            world.send_for(4)
            assert sum(check.reads for check in world.checks) == 4
            assert not any(check.is_trial for check in world.checks)
            assert all(check.reads for check in world.checks) == (not world.replicas)

    def test_check_always_asks_something(self):
        """A reply that is held needs an answer, even if another connection has asked a moment ago."""
        world = running()
        for _ in range(2):
            assert world.check(world.now)
            assert world.checks[-1].reads

    def test_replica_that_is_40_ms_behind_is_never_left_out(self):
        assert min(running(Replica(0.04)).send_for(30)) > 0.04

    def test_replica_may_take_as_long_for_a_bulk_send_as_the_primary_did(self):
        world = running(replica := Replica())
        world.round_trip_s = replica.delay_s = 0.3
        assert min(world.send_for(30)) > 0.59

    def test_hiccups_do_not_add_up(self):
        world = running(replica := Replica())
        for _ in range(10):
            replica.delay_s = 1.4
            assert world.send() > 1.4
            replica.delay_s = 0.002
            world.send()

    def test_replica_that_is_late_for_every_other_send_keeps_up(self):
        world = running(replica := Replica())
        for replica.delay_s in (0.2, 0.002) * 30:
            assert world.send() > replica.delay_s
            assert (world.rule.count, world.rule.suspected_s) == (1, 0)

    def test_replica_that_joins_beside_a_far_one_is_tried_at_once(self):
        world = running(Replica(0.9))
        world.send_for(60)
        while not world.checks[-1].is_trial:
            world.send_for(0.01)
        world.replicas.append(Replica(state="new"))
        world.send_for(1.1)
        assert world.rule.count == 1

    def test_time_in_which_the_process_was_frozen_is_not_held_against_a_replica(self):
        rule = running(Replica()).rule
        check = rule.next_check(1_007.1)
        rule.record_wait(check, 1, 1_007.101, 1_015)
        assert rule.count == 1

    @pytest.mark.parametrize("state", ["online", "new"])
    @pytest.mark.parametrize("witnesses", [True, False])
    def test_replica_that_joins_counts_within_a_second(self, state, witnesses):
        world = running(witnesses=witnesses)
        world.replicas.append(replica := Replica(state=state))
        world.send_for(1.1)
        assert world.is_waited_for(replica)

    def test_replica_that_returns_counts_even_while_it_catches_up(self):
        world = running(replica := Replica())
        world.freeze(replica)
        world.send_for(20)
        replica.silent_at, replica.delay_s = inf, 0.4
        assert stalls(world.send_for(1.1))


class TestLeavingOut:
    @pytest.mark.parametrize("fault", [World.kill, World.freeze])
    @pytest.mark.parametrize("others", [0, 1])
    @pytest.mark.parametrize("witnesses", [True, False])
    def test_replica_that_goes_costs_one_stall(self, fault, others, witnesses):
        world = running(gone := Replica(), *(Replica() for _ in range(others)), witnesses=witnesses)
        fault(world, gone)
        (stall,) = stalls(world.send_for(30), over_s=0.01)
        assert 2 <= stall <= (3.6 if witnesses else 2.1)
        assert world.rule.count == others

    def test_second_replica_to_fall_silent_gets_its_own_two_seconds(self):
        world = running(first := Replica(), second := Replica(), witnesses=False)
        world.kill(first)
        for _ in range(3):
            assert not world.check(world.now)
        world.kill(second)
        assert world.send() >= 2

    def test_silence_before_a_restart_of_the_primary_does_not_count(self):
        """The replica may be promoted just as the primary comes back."""
        world = running(replica := Replica())
        replica.state = ""
        for _ in range(3):
            assert not world.check(world.now)
        world.now += 2.5
        assert world.send() >= 2

    @pytest.mark.parametrize("delay_s", [0.06, 0.1, 0.52, 0.7, 2.5])
    @pytest.mark.parametrize("others", [0, 1])
    def test_slow_replica_is_left_out_after_two_seconds_and_then_tried_rarely(self, delay_s, others):
        world = World(Replica(delay_s), *(Replica() for _ in range(others)))
        assert min(world.send_for(1.9)) > min(delay_s, 2)
        world.send_for(15)
        assert len(stalls(took := world.send_for(20), over_s=0.05)) in (3, 4)
        assert max(took) < 0.11
        assert world.rule.count == others

    def test_replica_that_stays_is_waited_for_all_along_and_gets_its_own_two_seconds(self):
        world = running(near := Replica(), far := Replica())
        far.delay_s = 0.3
        while world.rule.count == 2:
            world.send()
        assert world.rule.count == 1
        near.delay_s = 0.3
        assert min(world.send_for(1.5)) > 0.3

    def test_replica_that_returns_just_after_it_was_left_out_gets_two_new_seconds(self):
        world = running(replica := Replica(), witnesses=False)
        world.kill(replica)
        world.send()
        world.replicas = [Replica(1.2)]
        world.now += 1
        assert world.send() > 1.2

    def test_replica_that_is_almost_two_seconds_behind_is_left_out_too(self):
        world = World(Replica(1.8))
        assert len(stalls(world.send_for(30, every_s=0.5))) == 2

    def test_trial_needs_a_confirmation_however_far_away_the_primary_is(self):
        world = World(Replica(1.2))
        world.round_trip_s = 0.2
        world.send_for(10)
        assert not stalls(world.send_for(30), over_s=0.31)

    def test_process_that_sends_rarely_counts_a_slow_replica_again_once_it_keeps_up(self):
        world = running(replica := Replica(0.4))
        world.now += 10
        replica.delay_s = 0.002
        world.send_for(10, every_s=10)
        assert world.is_waited_for(replica)

    def test_process_remembers_a_slow_replica_through_a_pause(self):
        world = running(Replica(0.4))
        assert not stalls(world.send_for(60, every_s=10))

    @pytest.mark.parametrize(("slow_s", "back_in_s"), [(2.5, 1), (60, 5.1)])
    def test_slow_replica_counts_again_once_it_keeps_up(self, slow_s, back_in_s):
        world = running(replica := Replica())
        replica.delay_s = 0.2
        world.send_for(slow_s)
        assert world.rule.count == 0
        replica.delay_s = 0.002
        world.send_for(back_in_s)
        assert world.is_waited_for(replica)

    def test_replies_to_the_waits_of_several_connections_leave_out_one_replica(self):
        world = running(Replica(), far := Replica())
        far.delay_s = 0.3
        other = world.rule.next_check(world.now)
        world.send_for(2.5)
        for second in range(4):
            world.rule.record_wait(other, 0, world.now, world.now + second)
        assert (world.rule.count, world.rule.may_be_split) == (1, False)

    @pytest.mark.parametrize("state", ["loading", "syncing"])
    def test_replica_that_gets_its_first_data_stalls_no_process(self, state):
        assert not stalls(World(Replica(state=state)).send_for(30), over_s=0.11)

    @pytest.mark.parametrize("fault", [World.kill, World.freeze])
    def test_new_process_does_not_wait_for_a_replica_that_has_gone(self, fault):
        world = World(replica := Replica())
        fault(world, replica)
        world.now += 4.5
        assert not stalls(world.send_for(10), over_s=0.01)

    def test_refused_command_stops_the_checks_for_a_minute(self):
        world = running(replica := Replica())
        world.rule.record_refusal(world.now)
        assert set(world.send_for(59.9)) == {0}
        world.now += 0.1
        assert world.is_waited_for(replica)


class TestFloor:
    def test_replica_above_the_floor_is_waited_for_until_it_is_left_out(self):
        world = World(Replica(), last := Replica(), least=1)
        assert world.is_waited_for(last)
        world.kill(last)
        assert (len(stalls(world.send_for(30))), world.rule.count) == (1, 1)

    @pytest.mark.parametrize("witnesses", [True, False])
    def test_replica_within_the_floor_is_never_left_out(self, witnesses):
        world = running(replica := Replica(0.2), least=1, witnesses=witnesses)
        assert min(world.send_for(10)) > 0.2
        world.kill(replica)
        assert set(world.send_for(30)) == {inf}

    def test_replica_that_joins_is_tried_while_another_is_behind(self):
        world = running(Replica(0.06), least=1)
        world.replicas.append(Replica(state="loading"))
        assert not stalls(world.send_for(5))

    def test_refusal_leaves_only_the_floor(self):
        world = running(near := Replica(), far := Replica(), least=1)
        world.split(far)
        assert world.send() == inf
        world.rule.record_refusal(world.now)
        assert world.send() < 0.01
        assert world.is_waited_for(near)


class TestSplits:
    @pytest.mark.parametrize("near", [0, 1])
    def test_nothing_is_confirmed_even_when_the_primary_has_forgotten_the_far_replica(self, near):
        world = running(far := Replica(), *(Replica() for _ in range(near)))
        world.split(far)
        assert set(world.send_for(60)) == {inf}
        assert world.rule.count == near + 1
        far.state = ""
        assert set(world.send_for(15)) == {inf}

    @pytest.mark.parametrize("after_s", [0, 1.5, 2.1, 3, 4.5, 30])
    @pytest.mark.parametrize("state", ["online", ""])
    @pytest.mark.parametrize("near", [0, 1])
    def test_process_that_starts_in_a_split_confirms_nothing(self, after_s, state, near):
        world = World(far := Replica(state=state), *(Replica() for _ in range(near)))
        world.split(far)
        world.now += after_s
        assert world.send() == inf

    def test_silent_replica_that_the_witnesses_do_not_know_counts_too(self):
        rule = InSync()
        rule.read(rule.next_check(100), AttachedReplicas((3,)), Witnesses(98))
        assert (rule.may_be_split, rule.wanted) == (True, 1)

    def test_later_sends_fail_sooner_but_only_while_the_split_lasts(self):
        world = running(replica := Replica())
        world.split(replica)
        world.send()
        began = world.now
        assert world.send() == world.send() == inf
        assert world.now - began < 2
        world.split_at = replica.silent_at = replica.dead_at = inf
        world.send_for(1)
        world.kill(replica)
        assert 2 <= world.send() < 4

    def test_split_is_noticed_by_a_replica_that_was_left_out_as_slow(self):
        world = running(far := Replica(0.2))
        world.split(far)
        world.send_for(3.1)
        assert world.send() == inf

    def test_near_replica_does_not_confirm_for_a_slow_one_while_a_split_is_suspected(self):
        world = running(near := Replica(), far := Replica(0.2))
        world.split(far)
        near.delay_s = 0.7
        assert world.send() == inf

    def test_sends_go_on_without_witnesses_while_the_replicas_answer(self):
        world = running(replica := Replica())
        world.split()
        assert world.is_waited_for(replica)
        assert not world.rule.may_be_split
        world.new_process()
        assert not stalls(world.send_for(30))

    def test_every_check_asks_the_witnesses_while_a_split_is_suspected_and_none_is_a_trial(self):
        world = running(Replica(), far := Replica(0.2), Replica(0.2))
        world.split(far)
        world.send_for(4)
        world.checks.clear()
        world.send_for(8)
        assert {(check.reads, check.needs_witnesses, check.replicas) for check in world.checks} == {(True, True, 3)}
        assert world.rule.count == 1, "the wait for the others is not held against the near replica"

    def test_steady_process_outlasts_the_witnesses_if_the_replica_went_first_but_a_new_one_cannot_know(self):
        world = running(replica := Replica())
        world.kill(replica)
        world.send_for(6)
        world.split()
        assert not stalls(world.send_for(3))
        steady = world.rule
        assert not stalls(world.send_for(30))
        world.new_process()
        assert world.send() == inf
        world.rule = steady
        assert world.send() == inf, "after a pause, the replica may have come back and been cut off"

    def test_behind_a_single_address_a_split_looks_like_a_failed_replica(self):
        world = running(replica := Replica(), witnesses=False)
        world.split(replica)
        assert stalls(world.send_for(30)) == [2.0]


class TestPromotedReplica:
    """The replica answers its witnesses, but has left the primary. They have yet to learn of its promotion."""

    def test_new_process_waits_two_seconds_for_the_news(self):
        assert 2 <= World(Replica(state="")).send() < 4

    def test_process_that_was_frozen_while_the_replica_restarted_waits_too(self):
        world = running(replica := Replica())
        world.kill(replica)
        world.send_for(10)
        world.now += 6
        replica.dead_at = inf
        assert world.send() >= 2

    def test_steady_process_waits_only_once(self):
        assert len(stalls(World(Replica(state="")).send_for(30))) == 1
