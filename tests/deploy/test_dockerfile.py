"""Static checks of the Dockerfile: base images, user, entry point and copied files."""

import json
import tomllib

import pytest

from tests.deploy.files import DEPLOY, ROOT, image_environment, instructions


def arguments_of(word: str) -> list[str]:
    return [rest for found, rest in instructions() if found == word]


def last_stage() -> list[tuple[str, str]]:
    words = [word for word, _ in instructions()]
    return instructions()[len(words) - 1 - words[::-1].index("FROM") :]


def test_base_images_are_slim_and_pin_a_supported_python_version() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    minimum = tuple(int(n) for n in project["requires-python"].removeprefix(">=").split("."))
    for base in arguments_of("FROM"):
        image = base.split()[0]
        name, _, tag = image.partition(":")
        assert name == "python"
        assert tag.endswith("-slim")
        assert tuple(int(n) for n in tag.removesuffix("-slim").split(".")) >= minimum


def test_runs_as_non_root_and_user_comes_after_all_build_steps() -> None:
    words = [word for word, _ in last_stage()]
    (user,) = [rest for word, rest in last_stage() if word == "USER"]
    uid, gid = (int(part) for part in user.split(":"))
    assert uid > 0
    assert gid > 0
    assert not {"RUN", "COPY", "ADD"} & set(words[words.index("USER") :])


def test_commands_use_exec_form_so_that_signals_reach_the_node() -> None:
    (entry,), (command,) = arguments_of("ENTRYPOINT"), arguments_of("CMD")
    assert json.loads(entry) == ["dynakv"]
    assert json.loads(command) == ["start"]
    (health,) = arguments_of("HEALTHCHECK")
    _, _, check = health.partition("CMD ")
    assert json.loads(check)[0] == "python"


@pytest.mark.parametrize("copied", arguments_of("COPY"))
def test_copied_files_exist_and_are_allowed_by_dockerignore(copied: str) -> None:
    *sources, _ = copied.split()
    if sources[0].startswith("--from="):
        return
    allowed = (DEPLOY / "Dockerfile.dockerignore").read_text().split()
    for source in sources:
        assert (ROOT / source).exists(), source
        assert f"!{source}" in allowed


def test_all_files_needed_to_build_the_package_are_copied() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    required = {
        "pyproject.toml",
        project["project"]["readme"],
        *(pattern.partition("/")[0] for pattern in project["project"]["license-files"]),
    }
    required |= set(project["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"])
    assert required <= {source for copied in arguments_of("COPY") for source in copied.split()[:-1]}


def test_data_directory_is_a_volume() -> None:
    assert arguments_of("VOLUME") == [image_environment()["DYNAKV__NODE__DATA_DIR"]]


def test_image_has_no_add_no_pip_cache_and_no_insecure_default() -> None:
    assert not arguments_of("ADD")
    assert all("--no-cache-dir" in run for run in arguments_of("RUN") if "pip install" in run)
    assert "DYNAKV__INSECURE" not in image_environment()
