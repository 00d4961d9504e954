"""Inputs for comparing the C extension with the Python code that it mirrors."""

from hypothesis import strategies as st

ITEMS = (
    st.none() | st.binary(max_size=40) | st.sampled_from([b"x" * 255, b"x" * 256, b"x" * 65535, b"x" * 65536])
)
TIMES = st.sampled_from(
    [0, 1, 127, 128, 255, 256, 65535, 65536, 2**32 - 1, 2**32, 2**63 - 1, -1]
) | st.integers(1_700_000_000_000, 1_700_000_100_000)
HEADERS = st.lists(st.tuples(st.text(max_size=5), st.none() | st.binary(max_size=5)), max_size=2).map(tuple)


def outcome(function, *arguments, **options):
    """Return the function's result, or the type and message of its exception."""
    try:
        return function(*arguments, **options)
    except Exception as error:
        return type(error), str(error)


@st.composite
def columns(draw):
    count = draw(st.integers(1, 20))

    def column(items):
        return draw(st.lists(items, min_size=count, max_size=count) | items.map(lambda one: [one] * count))

    return column(ITEMS), column(ITEMS), column(TIMES), draw(st.none() | st.just(column(HEADERS)))
