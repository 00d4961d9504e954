"""The forms of existing keys that differ from those which a new definition would write.

Values can be converted, but keys cannot: other programs have read them from the output, and a second spelling would
split a group into two rows. A definition therefore keeps these properties until it is dropped.
"""

from typing import Final

import msgspec


class KeyForms(msgspec.Struct, frozen=True, omit_defaults=True):
    """The properties of the keys in one definition's topic and stores. This struct is stored as JSON."""

    is_plain: bool = False
    """Whether the topic's keys are in the PLAIN format, although the statement names JSON or DELIMITED."""
    has_raw_numbers: bool = False
    """Whether numbers are not converted to the type of the key, so that 0 and 0.00 are two keys.

    Literals with a fraction, and integers that are rounded to one, are then floats. Quotients have up to 28 digits.
    """
    has_signed_zeros: bool = False
    """Whether -0.0 keeps its sign within an ARRAY, MAP or STRUCT."""
    has_quotes: bool = False
    """Whether the dates, times and decimals that are computed from undeclared columns are JSON strings."""
    has_raw_joins: bool = False
    """Whether the keys of a join are not converted to a common type if one is ANY or nested."""
    has_raw_uuids: bool = False
    """Whether the keys of a join have UUIDs as their input spells them. REBUILD removes this property."""
    has_timestamp_windows: bool = False
    """Whether windows are those of the record timestamps, even if the source has a column called rowtime."""
    is_earlier: bool = False
    """Whether decimals without a scale keep their zeros, and any number is looked up in a table whose key is ANY.

    The planner sets this for a query that 0.4.0 stored, and it is not stored itself.
    """
    has_raw_text: bool = False
    """Whether a string is joined with an imported time or fraction by its bytes. It follows from `reads_text`."""

    @property
    def names(self) -> list[str]:
        """The properties that the keys have."""
        return [name for name in self.__struct_fields__ if getattr(self, name)]


CURRENT_FORMS: Final = KeyForms()
