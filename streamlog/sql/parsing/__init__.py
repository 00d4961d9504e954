"""Parse SQL text into syntax trees, rewrite them, and render them as text."""
