"""Tell the `lazy` imports that a module runs from those that only its types need."""

import ast


def names_used_at_run_time(tree: ast.Module) -> set[str]:
    """Return the names that occur outside annotations, type aliases and the bounds of type parameters."""
    nodes = list(ast.walk(tree))
    types = [
        getattr(node, field, None)
        for node in nodes
        for field in ("annotation", "returns", "bound", *["value"] * isinstance(node, ast.TypeAlias))
    ]
    in_types = {id(inner) for node in types if node is not None for inner in ast.walk(node)}
    return {node.id for node in nodes if isinstance(node, ast.Name) and id(node) not in in_types}
