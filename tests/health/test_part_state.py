"""States are data: their words decide nothing."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from health import part_state
from health.part_state import Kind, PartState
from tests.diagnosis.test_status import HEALTHY, PARTS, analyze

STATES = (
    *(one for one in vars(part_state).values() if isinstance(one, PartState)),
    PartState("HTTP 500"),
    PartState.unread("MaxRetryError"),
    PartState.down(["srvdbm01", "srvdbm02"], starting=["srvdbm02"]),
    PartState.down(["srvdbm-sql01"]),
)
ANY_STATE = st.just(part_state.HEALTHY_STATE) | st.sampled_from(STATES)


@given(
    states=st.fixed_dictionaries(dict.fromkeys(PARTS, ANY_STATE)),
    outside=st.fixed_dictionaries(dict.fromkeys(("public", "access", "account"), ANY_STATE)),
    text=st.sampled_from([str(state) for state in STATES]),
    has_power=st.booleans(),
)
def test_other_words_change_neither_the_answer_nor_its_commands(states, outside, text, has_power):
    def answer(word):
        checks = replace(
            HEALTHY,
            states={name: word(state) for name, state in states.items()},
            power=HEALTHY.power if has_power else {},
            **{name: word(state) for name, state in outside.items()},
        )
        conclusion = analyze(checks)
        return conclusion.site, conclusion.commands, conclusion.is_certain

    assert answer(lambda state: replace(state, text=text, phrase="")) == answer(lambda state: state)


def test_member_that_is_starting_is_not_down():
    state = PartState.down(["a", "b"], starting=["b"])
    assert (str(state), state.kind, state.machines, state.starting) == (
        "down: a, b (starting)",
        Kind.DOWN,
        ("a",),
        ("b",),
    )


def test_part_without_a_problem_is_healthy():
    assert [PartState.of().is_healthy, PartState.of("", prefix="lost: ").is_healthy] == [True, True]
    state = PartState.of("a", "b", prefix="lost: ")
    assert (str(state), state.kind) == ("lost: a, b", Kind.FAULT)
