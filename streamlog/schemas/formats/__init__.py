"""The three schema formats. `parsing.parse` returns a `parsed.Parsed` for any of them."""
