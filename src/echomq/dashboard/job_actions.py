"""The actions on chosen jobs: their question, the change, and the report.

A retry runs cancelled or expired work only if the form lists its ids as `wanted`, and no focused button does that.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from echomq.app.inspect.error_parts import common_line
from echomq.app.inspect.operator_actions import actions
from echomq.app.inspect.operator_actions.actions import Action, FoundJob, Targets
from echomq.app.inspect.operator_actions.side_effects import side_effects
from echomq.dashboard import job_selection
from echomq.dashboard.forms.question import Question, Report
from echomq.dashboard.job_filter import chosen_times
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import hidden, short
from echomq.helpers.text import counted, cut
from echomq.protocol.errors import InvalidInputError

_MAX_WANTED: Final = 50_000
"""The most cancelled or expired jobs that one retry runs. Their ids take 750 kB of the form's 1 MiB."""


class _Words(NamedTuple):
    yes: str
    no: str
    done: str
    effect: str


WORDS: Final[dict[Action, _Words]] = {
    "retry": _Words("Retry {}", "Leave {} dead", "{} will run again", "Each job starts again with all its attempts."),
    "promote": _Words(
        "Run {} now",
        "Let {} wait",
        "Made {} due now",
        "Each job becomes due now, and the next free worker will take it.",
    ),
    "remove": _Words("Delete {}", "Keep {}", "Deleted {}", "Arguments, errors and logs will be deleted permanently."),
    "cancel": _Words(
        "Cancel {}",
        "Let {} run",
        "Cancelled {}",
        "Active jobs will be asked to stop. Cancelled jobs are kept as dead jobs.",
    ),
    "resend": _Words(
        "Send {} again",
        "Do not send {}",
        "Sent {} again",
        "Each job will run again, as a new job with the same arguments.",
    ),
}


def question(action: Action, visit: Visit) -> Question:
    """Count the jobs that the action can change, and say why it leaves the others."""
    mq, words, (targets, reasons) = visit.mq, WORDS[action], job_selection.targets(visit, action)
    if action == "retry" and visit.param("state") == "failed":
        targets = mq.run(actions.retriable(targets._replace(wanted=frozenset()), mq.scope()))
    effects = mq.run(side_effects(action, targets.jobs, mq.scope()))
    chosen = [job for job in targets.jobs if job.place not in effects.unchanged]
    remarks = " ".join([*effects.sentences, *reasons, _skipped(targets)])
    if not chosen:
        return Question("Nothing to do", html("<p>{}</p>", remarks.strip() or "No jobs match."), "")
    carried = hidden(job_selection.carried_fields(visit, chosen, effects.in_waits))
    body = html("<p>{} {}</p>{}{}", words.effect, remarks, _describe_selection(visit, chosen, targets), carried)
    yes, no = words.yes.format(counted(len(chosen), "job")), words.no.format("it" if len(chosen) == 1 else "them")
    wanted = " ".join(sorted(effects.withdrawals)[:_MAX_WANTED])
    if effects.failed:
        everything = html('<button name="wanted" value="{}">Retry all {:,}</button>', wanted, len(chosen))
        return Question(f"{yes}?", body, f"Retry only the {effects.failed:,} that failed", no, everything)
    if effects.failed == 0:
        return Question(f"{yes}?", body + hidden([("wanted", wanted)]), yes, no, is_risky=True)
    return Question(f"{yes}?", body, yes, no, is_risky=action in ("remove", "cancel"))


def perform(action: Action, visit: Visit) -> Report:
    """Change the jobs, and give the reason for each that stays as it is."""
    mq, count = visit.mq, visit.number("count")
    if count is None and not visit.param("job"):
        raise InvalidInputError(
            "an action on all matching jobs requires the parameter count: use the button below the list"
        )
    targets, reasons = job_selection.targets(visit, action)
    expected = len(targets.jobs) if count is None else count
    if action == "retry":
        wanted = frozenset(visit.param("wanted").split())
        targets = mq.run(actions.retriable(targets._replace(wanted=wanted), mq.scope()))
    jobs = targets.jobs[:count]
    outcome = mq.run(actions.apply(action, jobs, mq.scope(), functions=mq.names, by_search=True))
    targets = targets._replace(overlapping=targets.overlapping + outcome.overlapping)
    if (rest := expected - outcome.done - targets.withdrawn - targets.refused - targets.overlapping) > 0:
        reasons.append(job_selection.skipping(rest, "has changed in the meantime"))
    changed, queues = outcome.done + outcome.along, {job.queue for job in jobs}
    done = WORDS[action].done.format(counted(changed, "job"))
    where = short(min(queues)) if len(queues) == 1 else counted(len(queues), "queue")
    which = f": {jobs[0].id}" if changed == len(jobs) == 1 else ""
    message = " ".join([f"{done} in {where}{which}." if changed else "Nothing changed.", *reasons, _skipped(targets)])
    is_deleted = action == "remove" and changed and visit.param("back").startswith("job?")
    return Report(changed, message.strip(), visit.url("jobs") if is_deleted else None)


def _skipped(targets: Targets) -> str:
    return targets.skipped_note("the filter “Waits for”", "the tab “Dead”")


def _describe_selection(visit: Visit, chosen: Sequence[FoundJob], targets: Targets) -> Html:
    state = visit.param("state")
    states = {state} if state in ("retrying", "failed") else {job.state.value for job in chosen}
    facts = {
        "State": ", ".join(sorted(states)),
        "Queue": ", ".join(sorted({job.queue for job in chosen})),
        **{name.capitalize(): visit.param(name) for name in ("name", "lane", "text", "error", "parent")},
        "Waits for": visit.param("waits_for"),
        "Time": str(chosen_times(visit)),
    }
    if visit.param("failure"):
        facts["Error"] = common_line(targets.error_lines)
    if visit.param("job"):
        facts["Id"] = ", ".join(job.id for job in chosen)
    return html(
        "<dl>{}</dl>", join(html("<dt>{}</dt><dd>{}</dd>", name, cut(text)) for name, text in facts.items() if text)
    )
