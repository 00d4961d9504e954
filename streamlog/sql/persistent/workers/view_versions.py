"""The lookup itself checks the versions of a view; see `common/view_versions.py`."""


def check_view_versions(*arguments: object) -> None:
    """Do nothing."""
