"""A NATS operator with new keys, its accounts, and the `.creds` files of their users."""

import base64
import json
import secrets
import time
from typing import NamedTuple

import nkeys

# In a JWT, a limit that is left out is zero.
UNLIMITED = {"subs": -1, "data": -1, "payload": -1}
JETSTREAM = {"disk_storage": -1, "streams": -1, "consumer": -1}


class User(NamedTuple):
    jwt: str
    seed: str

    def creds(self):
        return (
            f"-----BEGIN NATS USER JWT-----\n{self.jwt}\n------END NATS USER JWT------\n\n"
            "A reader must skip the warning that stands here.\n\n"
            f"-----BEGIN USER NKEY SEED-----\n{self.seed}\n------END USER NKEY SEED------\n"
        )


class Operator:
    def __init__(self):
        self._key, self._accounts = _new_key(nkeys.PREFIX_BYTE_OPERATOR), {}
        # NATS does not allow JetStream in its system account.
        self._system = self.new_account(has_jetstream=False)

    def new_account(self, has_jetstream=True):
        key = _new_key(nkeys.PREFIX_BYTE_ACCOUNT)
        limits = UNLIMITED | {"conn": -1} | (JETSTREAM if has_jetstream else {})
        self._accounts[key.public_key.decode()] = _jwt(self._key, key, {"type": "account", "limits": limits})
        return key

    def server_config(self):
        """For a server that knows the accounts made so far."""
        return f"""
            operator: "{_jwt(self._key, self._key, {"type": "operator"})}"
            system_account: "{self._system.public_key.decode()}"
            resolver: MEMORY
            resolver_preload: {json.dumps(self._accounts)}
        """


def new_user(account, **claims):
    key = _new_key(nkeys.PREFIX_BYTE_USER)
    return User(_jwt(account, key, {"type": "user"} | UNLIMITED, **claims), key.seed.decode())


def _new_key(kind):
    return nkeys.from_seed(nkeys.encode_seed(secrets.token_bytes(32), kind))


def _jwt(issuer, subject, nats, **claims):
    claims |= {
        "iat": int(time.time()),
        "iss": issuer.public_key.decode(),
        "sub": subject.public_key.decode(),
        "nats": nats | {"version": 2},
    }
    signed = b".".join(_base64(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, claims))
    return (signed + b"." + _base64(issuer.sign(signed))).decode()


def _base64(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=")
