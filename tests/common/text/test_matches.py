from common.text.matches import MATCHES_MAX, listed


def test_lists_short_ids_with_descriptions() -> None:
    assert listed([("a1" * 12, "web, down"), ("b2", "db")]) == "a1a1a1a1a1a1 (web, down), b2 (db)"


def test_lists_only_the_first() -> None:
    many = [(str(number), "x") for number in range(MATCHES_MAX + 1)]
    assert listed(many).endswith("4 (x), …")
    assert "5 (x)" not in listed(many)
