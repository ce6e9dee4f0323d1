"""``Logger`` writes each message once, to the screen and to files."""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from camac_dra.utils import ConfigurationError, Logger
from camac_dra.utils.errors import OutputError

NAME = "camac_dra.test_logger"


@pytest.fixture(autouse=True)
def _files_are_closed() -> Iterator[None]:
    yield
    for handler in list(logging.getLogger(NAME).handlers):
        logging.getLogger(NAME).removeHandler(handler)
        handler.close()


def test_messages_include_level_and_name_and_are_not_duplicated(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "logs" / "debug.log"
    root = logging.getLogger()
    handler = logging.StreamHandler()  # as a host application might configure
    root.addHandler(handler)
    try:
        logger = Logger(NAME, level="DEBUG")
        logger.configure_file_handler(str(path))
        logger.configure_file_handler(path)
        Logger(NAME, level="DEBUG").info("from another logger of the same name")
        for level in ("debug", "info", "warning", "error"):
            getattr(logger, level)(f"{level} 100 %s")
    finally:
        root.removeHandler(handler)
    lines = path.read_text().splitlines()
    assert [line.split(" ", 2)[2] for line in lines] == [
        f"INFO    {NAME}: from another logger of the same name",
        f"DEBUG   {NAME}: debug 100 %s",
        f"INFO    {NAME}: info 100 %s",
        f"WARNING {NAME}: warning 100 %s",
        f"ERROR   {NAME}: error 100 %s",
    ]
    assert capsys.readouterr().err.count("same name") == 1


def test_messages_below_the_level_are_left_out(tmp_path: Path) -> None:
    logger = Logger(NAME, level="WARNING")
    logger.configure_file_handler(tmp_path / "log")
    logger.info("quiet")
    logger.error("loud")
    assert "quiet" not in (tmp_path / "log").read_text()
    assert "loud" in (tmp_path / "log").read_text()


def test_bad_level_and_unwritable_log_file_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"level: must be DEBUG, .*, got 'DEBGU'"):
        Logger(NAME, level="DEBGU")
    (tmp_path / "file").touch()
    with pytest.raises(OutputError, match="file/log: cannot write the log file"):
        Logger(NAME).configure_file_handler(tmp_path / "file" / "log")
