"""What haproof says when a power controller refuses a request."""

import json
from unittest import mock

import pytest
import requests

from clients.redfish import RedfishClient, RedfishError
from environments.model import Bmc

LICENCE = "This request needs the licence DCMS"


def read_refusal(monkeypatch, status, document):
    reply = requests.Response()
    reply.status_code, reply._content = status, json.dumps(document).encode()
    monkeypatch.setenv("BMC_PASSWORD", "right")
    monkeypatch.setattr("clients.bmc_trust.send_verified", mock.Mock(return_value=reply))
    with pytest.raises(RedfishError) as raised:
        RedfishClient(Bmc(url="https://127.0.0.1/redfish/v1/Systems/1", user="u", password="env:BMC_PASSWORD")).power()
    return str(raised.value)


@pytest.mark.parametrize("status", [401, 403])
@pytest.mark.parametrize(
    "error",
    [{"message": "See ExtendedInfo", "@Message.ExtendedInfo": [{"Message": LICENCE}]}, {"message": LICENCE}],
    ids=["details", "message"],
)
def test_refusal_has_the_reason_that_the_controller_gives(monkeypatch, status, error):
    assert read_refusal(monkeypatch, status, {"error": error}).endswith(f"The controller says: {LICENCE}")


def test_refusal_without_a_reason_points_to_role_and_password(monkeypatch):
    assert read_refusal(monkeypatch, 403, "Forbidden").endswith("role, and the password in env:BMC_PASSWORD")


@pytest.mark.slow
@pytest.mark.parametrize("field", ["MessageId", "MessageID"])
def test_reason_without_a_text_is_named_by_its_id(monkeypatch, field):
    error = {"message": "See @Message.ExtendedInfo", "@Message.ExtendedInfo": [{field: "iLO.2.14.LicenseKeyRequired"}]}
    assert read_refusal(monkeypatch, 400, {"error": error}).endswith("400 iLO.2.14.LicenseKeyRequired")
