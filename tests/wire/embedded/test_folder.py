"""Finding the embedded server's folder, and the error for each kind of unusable folder."""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from echomq.protocol.errors import EmbeddedServerError, InvalidInputError
from echomq.wire.embedded import folder
from echomq.wire.embedded.folder import SOCKET_LIMIT, find_home, locate, open_folder
from echomq.wire.embedded.start_on_demand import EmbeddedSource
from support.embedded import IDLE, call, is_gone
from support.servers import wait_until


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.delenv("ECHOMQ_HOME", raising=False)
    monkeypatch.setenv("ECHOMQ_IDLE_SECONDS", IDLE)
    deep = tmp_path / "project" / "a" / "b"
    deep.mkdir(parents=True)
    monkeypatch.chdir(deep)
    return tmp_path / "project"


@pytest.fixture
def ordinary_user() -> Iterator[None]:
    """Gives up root for the test, since root may write anywhere."""
    user = os.geteuid()
    os.seteuid(user or 65534)
    yield
    os.seteuid(user)


def test_folder_defaults_to_the_working_directory() -> None:
    assert find_home() == Path.cwd() / ".echomq"


def test_folder_is_placed_in_the_enclosing_project_root(project: Path) -> None:
    (project / "pyproject.toml").touch()
    assert find_home() == project / ".echomq"


def test_nearest_existing_folder_or_project_root_wins(project: Path) -> None:
    (project / "pyproject.toml").touch()
    (project / "a" / ".echomq").mkdir()
    assert find_home() == project / "a" / ".echomq"
    (project / "a" / "b" / "pyproject.toml").touch()
    assert find_home() == project / "a" / "b" / ".echomq"


@pytest.mark.parametrize("mark", ["a/.git", "a/b/.git", "a/manage.py"])
def test_folder_above_a_project_is_refused_unless_it_is_in_a_project_too(project: Path, mark: str) -> None:
    above, inner = project / ".echomq", (project / mark).parent
    above.mkdir()
    (above / "supervisor.pid").touch()
    (project.parent / ".git").touch()
    assert find_home() == above
    (project / mark).touch()
    with pytest.raises(InvalidInputError, match=f"the project {inner}, .*mkdir {inner}/.echomq.*ECHOMQ_HOME={above}"):
        find_home()
    assert find_home(may_share=True) == find_home(above) == above
    (project / ".git").mkdir()
    assert find_home() == above


def test_search_skips_a_regular_file_named_echomq(project: Path) -> None:
    (project / "a" / ".echomq").touch()
    (project / "pyproject.toml").touch()
    assert find_home() == project / ".echomq"


@pytest.mark.privileged("root")
def test_search_skips_a_folder_owned_by_another_user(project: Path) -> None:
    (project / ".echomq").mkdir()
    (project / ".echomq" / "supervisor.pid").touch()
    os.chown(project / ".echomq", 65534, 65534)
    assert find_home() == Path.cwd() / ".echomq"


def test_explicit_path_overrides_echomq_home_which_overrides_the_search(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (project / "pyproject.toml").touch()
    monkeypatch.setenv("ECHOMQ_HOME", "elsewhere")
    assert find_home() == Path.cwd() / "elsewhere"
    assert find_home("named") == Path.cwd() / "named"
    monkeypatch.setenv("ECHOMQ_HOME", "")
    assert find_home() == project / ".echomq"


def test_tilde_expands_to_the_home_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert find_home("~/q") == tmp_path / "q"


def test_error_names_the_unknown_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ECHOMQ_HOME", "~nosuch/x")
    with pytest.raises(
        EmbeddedServerError, match=r"the folder is ~nosuch/x, but ~nosuch has no home directory on this machine"
    ):
        find_home()


def test_symlink_loop_error_names_the_folder(project: Path) -> None:
    (project / "round").symlink_to(project / "again")
    (project / "again").symlink_to(project / "round")
    with pytest.raises(EmbeddedServerError, match=r"cannot use the folder .*round"):
        EmbeddedSource(project / "round").prepare()


def test_bytes_path_is_rejected() -> None:
    wrong: Any = b"home"
    with pytest.raises(EmbeddedServerError, match="a string or a Path, not bytes"):
        find_home(wrong)


def test_deleted_working_directory_raises_a_clear_error(project: Path) -> None:
    here = Path.cwd()
    here.rmdir()
    with pytest.raises(EmbeddedServerError, match="working directory no longer exists"):
        find_home()
    os.chdir(project)


def test_a_nul_in_the_name_is_refused() -> None:
    with pytest.raises(EmbeddedServerError, match="NUL"):
        find_home("a\0b")


def test_a_new_folder_is_private_and_hidden_from_git() -> None:
    home = find_home()
    opened = open_folder(home)
    assert stat.S_IMODE(home.stat().st_mode) == 0o700
    assert stat.S_IMODE(opened.data.stat().st_mode) == 0o700
    assert (home / ".gitignore").read_text() == "*\n"


def test_existing_default_folder_is_reset_to_mode_700() -> None:
    find_home().mkdir()
    find_home().chmod(0o775)
    open_folder(find_home())
    assert stat.S_IMODE(find_home().stat().st_mode) == 0o700


def test_custom_folder_keeps_its_mode_and_is_rejected_if_writable_by_others(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    shared.chmod(0o755)
    open_folder(shared)
    assert stat.S_IMODE(shared.stat().st_mode) == 0o755
    shared.chmod(0o777)
    with pytest.raises(EmbeddedServerError, match=r"other users can write .*mode 777.*chmod go-w"):
        open_folder(shared)


def test_file_in_place_of_the_folder_raises_a_clear_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for home in (tmp_path / "file", tmp_path / "file" / "below"):
        source = EmbeddedSource(home)
        with pytest.raises(EmbeddedServerError, match=r"/file.*that path is a file, not a folder.*ECHOMQ_HOME"):
            source.prepare()
        source.release()


@pytest.mark.privileged("root")
def test_folder_owned_by_another_user_is_rejected(tmp_path: Path) -> None:
    home = tmp_path / "theirs"
    home.mkdir()
    os.chown(home, 65534, 65534)
    with pytest.raises(EmbeddedServerError, match=r"belongs to user 65534, but this process runs as user 0"):
        EmbeddedSource(home).prepare()


@pytest.mark.usefixtures("ordinary_user")
def test_permission_denied_on_creation_suggests_echomq_home() -> None:
    with pytest.raises(EmbeddedServerError, match=r"Permission denied.*writable for this user.*ECHOMQ_HOME"):
        open_folder(Path("/usr/share/echomq-test"))


def test_long_folder_path_moves_the_socket_to_a_short_private_directory(tmp_path: Path) -> None:
    home = tmp_path / ("d" * 60) / ("ü" * 60)
    one, other = EmbeddedSource(home), EmbeddedSource(home)
    target = one.prepare()
    try:
        assert target.path is not None
        assert len(os.fsencode(target.path)) <= SOCKET_LIMIT
        assert not target.path.startswith(str(home))
        assert stat.S_IMODE(Path(target.path).parent.stat().st_mode) == 0o700
        assert other.prepare() == target
        assert call(home, "CONFIG", "GET", "dir")[1].decode() == str(home / "data")
    finally:
        one.release()
        other.release()
    wait_until(lambda: is_gone(home), what="the server's end")


def test_socket_stays_in_the_folder_up_to_the_path_length_limit() -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as short:  # `tmp_path` may be too long already
        root = Path(short).resolve()
        room = SOCKET_LIMIT - len(os.fsencode(root / "server.sock")) - 1
        fits, over = root / ("x" * room), root / ("x" * (room + 1))
        assert locate(fits).socket == str(fits / "server.sock")
        assert locate(over).socket.startswith("/tmp/echomq-")
        source = EmbeddedSource(fits)
        source.prepare()
        source.release()
        wait_until(lambda: is_gone(fits), what="the server's end")


@pytest.mark.parametrize("trap", ["link", "open", "file"])
def test_socket_directory_that_is_not_private_is_rejected(
    trap: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(folder, "SHORT_ROOT", str(tmp_path))
    place = tmp_path / f"echomq-{os.geteuid()}"
    if trap == "link":
        (tmp_path / "target").mkdir(mode=0o700)
        place.symlink_to(tmp_path / "target")
    elif trap == "open":
        place.mkdir()
        place.chmod(0o755)
    else:
        place.touch()
    with pytest.raises(EmbeddedServerError, match=r"too long for a socket.*not a directory private to this user"):
        open_folder(tmp_path / ("d" * 120))


def test_failure_to_create_the_socket_directory_suggests_a_shorter_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(folder, "SHORT_ROOT", str(tmp_path / "missing"))
    with pytest.raises(EmbeddedServerError, match=r"too long for a socket.*could not be created.*shorter path"):
        open_folder(tmp_path / ("d" * 120))
