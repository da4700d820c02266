import pytest


@pytest.fixture
def nas(tmp_path):
    """The arguments that name a destination and its passphrase."""
    (passphrase := tmp_path / "passphrase").touch(0o600)
    passphrase.write_text("four plain short words\n")
    return [tmp_path / "nas", "--passphrase-file", passphrase]
