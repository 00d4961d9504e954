"""Replace and rebuild persistent queries."""
