"""The search for a local cluster, which needs no running one."""

import os

import pytest

from weir.discovery import discover
from weir.errors import WeirError

URL = "http://127.0.0.1:1"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


@pytest.fixture
def below(tmp_path, monkeypatch):
    monkeypatch.delenv("SUDO_UID", raising=False)
    (tmp_path / "weir.yaml").write_text(f"gateway: {{publicUrl: '{URL}'}}")
    (tmp_path / "a" / "b").mkdir(parents=True)
    return tmp_path / "a" / "b"


def test_uses_the_nearest_configuration(below):
    assert discover(below, {}).endpoints == (URL,)
    (below.parent / "weir.yaml").write_text("gateway: {publicUrl: 'http://near'}")
    assert discover(below, {}).endpoints == ("http://near",)


@pytest.mark.parametrize("token", ["007", "1.10", "no", "2026-01-02"])
def test_keeps_a_token_as_it_is_typed(below, token):
    (below / "weir.yaml").write_text(
        f"gateway: {{publicUrl: '{URL}'}}\nsecurity: {{token: {token}}}"
    )
    assert discover(below, {}).token == token


def test_reads_a_token_file_with_a_byte_order_mark_but_only_in_utf_8(below):
    environment = {"WEIR_SECURITY_TOKEN_FILE": "token"}
    (below / "token").write_text("secret\r\n", encoding="utf-8-sig")
    assert discover(below, environment).token == "secret"
    (below / "token").write_text("secret\r\n", encoding="utf-16")
    with pytest.raises(WeirError, match='token": it is not UTF-8'):
        discover(below, environment)


def test_ignores_a_token_planted_beside_the_configuration(below, tmp_path):
    (tmp_path / "owner-token").write_text("planted")
    assert discover(below, {}).token is None


@needs_root
@pytest.mark.parametrize("name", ["weir.yaml", ".weir", "."])
def test_refuses_another_users_files_unless_named_or_under_sudo(below, tmp_path, monkeypatch, name):
    (tmp_path / ".weir").mkdir()
    os.chown(tmp_path / name, 15001, 15001)
    with pytest.raises(WeirError, match=r"another user \(uid 15001\)"):
        discover(below, {})
    with pytest.raises(WeirError, match=r"another user \(uid 15001\)"):
        discover(tmp_path, {})
    assert discover(below, {"WEIR_CONFIG": str(tmp_path / "weir.yaml")}).endpoints == (URL,)
    monkeypatch.setenv("SUDO_UID", "15001")
    assert discover(below, {}).endpoints == (URL,)


@needs_root
def test_refuses_another_users_symbolic_link(below, tmp_path):
    (below.parent / "weir.yaml").symlink_to(tmp_path / "weir.yaml")
    os.lchown(below.parent / "weir.yaml", 15001, 15001)
    with pytest.raises(WeirError, match="another user"):
        discover(below, {})
