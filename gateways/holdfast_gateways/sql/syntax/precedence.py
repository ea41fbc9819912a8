"""Groups operators as PostgreSQL does.

sqlparser lets `IS DISTINCT FROM` take all that follows it, even `AND`. It also binds `||` as
tightly as `*`, and `LIKE` less tightly than `=`. Bitwise operators keep their own order.
"""

from __future__ import annotations

from typing import NamedTuple

from holdfast_gateways.sql.syntax.tree import Node, variant

TESTS = {
    "IsNull": "IS NULL",
    "IsNotNull": "IS NOT NULL",
    "IsTrue": "IS TRUE",
    "IsNotTrue": "IS NOT TRUE",
    "IsFalse": "IS FALSE",
    "IsNotFalse": "IS NOT FALSE",
    "IsUnknown": "IS UNKNOWN",
    "IsNotUnknown": "IS NOT UNKNOWN",
}
_LOOSEST_FIRST = (
    "Or",
    "And",
    "Not",
    f"IsDistinctFrom IsNotDistinctFrom {' '.join(TESTS)}",
    "Eq NotEq Lt LtEq Gt GtEq Spaceship AnyOp AllOp",
    "Between InList InSubquery Like ILike RLike PGRegexMatch PGRegexIMatch PGRegexNotMatch "
    "PGRegexNotIMatch PGLikeMatch PGILikeMatch PGNotLikeMatch PGNotILikeMatch",
    "BitwiseOr",
    "BitwiseXor PGBitwiseXor PGBitwiseShiftLeft PGBitwiseShiftRight",
    "BitwiseAnd",
    "StringConcat",
    "Plus Minus",
    "Multiply Divide Modulo",
)
_LEVELS = {name: level for level, names in enumerate(_LOOSEST_FIRST) for name in names.split()}
_ENDS = {
    "BinaryOp": ("left", "right"),
    "UnaryOp": (None, "expr"),
    "Between": ("expr", "high"),
    **dict.fromkeys(("Like", "ILike", "RLike"), ("expr", "pattern")),
    **dict.fromkeys(("InList", "InSubquery"), ("expr", None)),
    **dict.fromkeys(("AnyOp", "AllOp"), ("left", None)),
}
"""The fields that hold the operands before and after an operator."""


class Operation(NamedTuple):
    """An operator with the operands at its two ends. Each is an Operation, a tree or None."""

    name: str
    left: Node
    right: Node
    original: Node
    """The parser's node, which has the operator's other parts, such as the list of IN."""

    def tree(self, left: Node, right: Node) -> Node:
        kind, content = variant(self.original)
        return {kind: content | dict(zip(_ENDS[kind], (left, right), strict=True))}


def regrouped(node: Node) -> Node:
    """Returns an Operation for an operator, and any other expression as it is."""
    if node is None:
        return None
    name, content = variant(node)
    if name in TESTS:
        left, right = content, None
    elif name in ("IsDistinctFrom", "IsNotDistinctFrom"):
        left, right = content
    elif name in _ENDS:
        left, right = (content.get(field) for field in _ENDS[name])
        is_sign = name == "UnaryOp" and content["op"] != "Not"
        name = variant(content.get("op", name))[0]
        if is_sign or name not in _LEVELS:
            return node
    else:
        return node
    return _rotated(Operation(name, regrouped(left), regrouped(right), node))


def _rotated(operation: Operation) -> Operation:
    """Rotates the tree at an operator, so that operators with lower precedence end up above it."""
    level, left, right = _LEVELS[operation.name], operation.left, operation.right
    if isinstance(right, Operation) and right.left and _LEVELS[right.name] <= level:
        return _rotated(right._replace(left=_rotated(operation._replace(right=right.left))))
    if isinstance(left, Operation) and left.right and _LEVELS[left.name] < level:
        return left._replace(right=_rotated(operation._replace(left=left.right)))
    return operation
