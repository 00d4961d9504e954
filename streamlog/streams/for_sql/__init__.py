"""The only modules of `streams` that SQL imports. `lint-imports` enforces that.

They define nothing themselves, and each name in them is used by SQL. The rest of the package can therefore be
rearranged without editing SQL.
"""
