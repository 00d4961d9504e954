"""The rules of share groups (KIP-932): which member holds which records, and what becomes of them."""
