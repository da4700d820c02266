"""Reads a gateway's inspection records, as a program with an API key does."""

import io
import uuid
from urllib.parse import urlencode

from harness import request
from PIL import Image


class Records:
    def __init__(self, member, key):
        self.member, self.key, self.headers = member, key, {"X-Api-Key": key}

    @classmethod
    def with_new_key(cls, member, methods=("records", "records.correct"), models=()):
        flags = [word for flag, values in [("--method", methods), ("--model", models)] for one in values for word in (flag, one)]
        records = cls(member, member.command("keys", "create", "--name", f"reader-{uuid.uuid4().hex[:8]}", *flags)["key"])
        return records.at(member)

    def at(self, member):
        """The same key at a gateway, once that knows it."""
        records = Records(member, self.key)
        member.wait_until(lambda: records.get().status in (200, 403))
        return records

    def get(self, path="", **query):
        return request(self.member.http, "GET", f"/v1/records{path}?{urlencode(query)}", headers=self.headers)

    def correct(self, record, **correction):
        return self.member.post(f"/v1/records/{record['id']}/correction", correction, self.headers)

    def page(self, **query):
        response = self.get(**query)
        assert response.status == 200, response
        return response.json()

    def all(self, **query):
        """The records of every page, the newest first."""
        pages = [self.page(**query)]
        while pages[-1]["next"]:
            pages.append(self.page(**query, cursor=pages[-1]["next"]))
        return [record for page in pages for record in page["records"]]

    def wait_for(self, count, **query):
        """Exactly so many records."""
        self.member.wait_until(lambda: len(self.all(**query)) >= count)
        records = self.all(**query)
        assert len(records) == count, records
        return records

    def image(self, record):
        response = self.get(f"/{record['id']}/image")
        assert response.status == 200, response
        return response.body


def bits_shown(file):
    """The bits of the part that an image shows."""
    cells = Image.open(io.BytesIO(file)).convert("L").resize((4, 4), Image.Resampling.BOX).tobytes()
    return sum((cell > 127) << at for at, cell in enumerate(cells[:10]))
