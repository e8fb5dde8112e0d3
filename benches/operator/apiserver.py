"""A Kubernetes API server on a socket, with just enough behaviour for the operator.

Unlike tests/apisim, it sends managedFields, and it is light enough for 50,000 objects. It validates nothing, and
treats a server-side apply as a merge patch.
"""

import asyncio
import collections
import datetime
import functools
import json
import uuid
from collections.abc import Callable
from typing import Any

from aiohttp import web

Object = dict[str, Any]
Key = tuple[str, str]

# A watch that is further behind must list again.
HISTORY = 10_000


def now() -> str:
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def merge(target: Object, patch: Object) -> Object:
    for key, value in patch.items():
        if value is None:
            target.pop(key, None)
        else:
            target[key] = merge(target.get(key) or {}, value) if isinstance(value, dict) else value
    return target


def field_set(value: object) -> Object:
    if isinstance(value, dict):
        return {f"f:{key}": field_set(item) for key, item in value.items()}
    if isinstance(value, list):
        named = (item for item in value if isinstance(item, dict))
        return {f'k:{{"name":"{item.get("name", item.get("type"))}"}}': {".": {}} | field_set(item) for item in named}
    return {}


def terms_of(item: Object) -> set[str]:
    """The selector terms that match an object."""
    metadata = item["metadata"]
    fields = {
        "metadata.name": metadata["name"],
        "metadata.namespace": metadata.get("namespace", ""),
        "spec.nodeName": item.get("spec", {}).get("nodeName", ""),
    }
    return {f"{key}={value}" for key, value in (fields | metadata.get("labels", {})).items()}


def failure(code: int, reason: str) -> Object:
    return {
        "kind": "Status",
        "apiVersion": "v1",
        "status": "Failure",
        "code": code,
        "reason": reason,
        "message": reason,
    }


class Kind:
    def __init__(self) -> None:
        self.objects: dict[Key, str] = {}
        self.index: dict[str, set[Key]] = collections.defaultdict(set)
        self.revision = 1
        self.history: collections.deque[tuple[set[str], str]] = collections.deque(maxlen=HISTORY)
        self.changed = asyncio.Event()
        # Sorting for each page of a list would stall the mock pools, which share this process.
        self.select = functools.lru_cache(maxsize=8)(self._select)

    def get(self, key: Key) -> Object | None:
        if key not in self.objects:
            return None
        item: Object = json.loads(self.objects[key])
        del item["metadata"]["managedFields"]
        return item

    def _select(self, terms: frozenset[str], _revision: int) -> list[Key]:
        sets = sorted((self.index[term] for term in terms), key=len)
        return sorted(set.intersection(*sets) if sets else self.objects)

    def put(self, item: Object) -> str:
        metadata = item["metadata"]
        key = (metadata.get("namespace", ""), metadata["name"])
        event = "MODIFIED" if self._unindex(key) else "ADDED"
        metadata.setdefault("uid", str(uuid.uuid4()))
        metadata.setdefault("creationTimestamp", now())
        metadata["resourceVersion"] = str(self.revision + 1)
        managed = [{"manager": "bench", "operation": "Update", "fieldsType": "FieldsV1", "fieldsV1": field_set(item)}]
        text = json.dumps(item | {"metadata": metadata | {"managedFields": managed}}, separators=(",", ":"))
        self.objects[key] = text
        terms = terms_of(item)
        for term in terms:
            self.index[term].add(key)
        self._publish(terms, event, text)
        return text

    def delete(self, key: Key) -> str:
        terms = self._unindex(key)
        text = self.objects.pop(key)
        self._publish(terms, "DELETED", text)
        return text

    def expire_watches(self) -> None:
        self._publish(set(), "", "")
        self.history.clear()

    def _unindex(self, key: Key) -> set[str]:
        old = self.get(key)
        terms = terms_of(old) if old else set()
        for term in terms:
            self.index[term].discard(key)
        return terms

    def _publish(self, terms: set[str], event: str, text: str) -> None:
        self.revision += 1
        self.history.append((terms, f'{{"type":"{event}","object":{text}}}\n'))
        self.changed.set()
        self.changed = asyncio.Event()


class ApiServer:
    def __init__(self, admit: Callable[[str, Object], None]) -> None:
        """`admit` stands in for Kubernetes' defaults and controllers. It sees each object that a client writes."""
        self.admit = admit
        self.kinds: dict[str, Kind] = collections.defaultdict(Kind)
        # Both by kind. Lists count the objects that they return.
        self.writes: collections.Counter[str] = collections.Counter()
        self.listed: collections.Counter[str] = collections.Counter()

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        parts = request.path.strip("/").split("/")
        parts = parts[2 if parts[0] == "api" else 3 :]
        namespace = ""
        if parts[0] == "namespaces" and len(parts) > 2:
            namespace, parts = parts[1], parts[2:]
        plural, name = parts[0], "".join(parts[1:2])
        if request.method == "GET" and not name:
            selectors = [request.query.get(key, "") for key in ("labelSelector", "fieldSelector")]
            terms = set(",".join([*selectors, namespace and f"metadata.namespace={namespace}"]).split(",")) - {""}
            if "watch" in request.query:
                return await self._watch(request, self.kinds[plural], terms)
            return self._list(request, plural, terms)
        body = await request.json() if request.can_read_body else {}
        result = self._access(request, plural, (namespace, name or body["metadata"]["name"]), body)
        if isinstance(result, str):
            return web.json_response(text=result)
        return web.json_response(result, status=result["code"])

    def _access(self, request: web.BaseRequest, plural: str, key: Key, body: Object) -> str | Object:
        """Returns the object as text, or a failure."""
        kind = self.kinds[plural]
        if request.method == "GET":
            return kind.objects.get(key) or failure(404, "NotFound")
        self.writes[plural] += 1
        old = kind.get(key)
        if old is None and request.method != "POST" and "apply" not in request.content_type:
            return failure(404, "NotFound")
        if old and request.method == "POST":
            return failure(409, "AlreadyExists")
        if old and body.get("metadata", {}).get("resourceVersion") not in (None, old["metadata"]["resourceVersion"]):
            return failure(409, "Conflict")
        if request.method == "DELETE":
            return kind.delete(key)
        new = merge(old if old and request.method == "PATCH" else {}, body)
        merge(new["metadata"], {"namespace": key[0] or None, "managedFields": None})
        self.admit(plural, new)
        return kind.put(new)

    def _list(self, request: web.BaseRequest, plural: str, terms: set[str]) -> web.Response:
        kind = self.kinds[plural]
        revision, start = map(int, request.query.get("continue", f"{kind.revision}-0").split("-"))
        keys = kind.select(frozenset(terms), revision)
        end = start + int(request.query.get("limit", len(keys)))
        metadata = {"resourceVersion": str(revision)} | ({"continue": f"{revision}-{end}"} if end < len(keys) else {})
        items = [kind.objects[key] for key in keys[start:end] if key in kind.objects]
        self.listed[plural] += len(items)
        return web.json_response(text=f'{{"metadata":{json.dumps(metadata)},"items":[{",".join(items)}]}}')

    async def _watch(self, request: web.BaseRequest, kind: Kind, terms: set[str]) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        seen = int(request.query["resourceVersion"])
        try:
            async with asyncio.timeout(int(request.query["timeoutSeconds"])):
                while (missed := kind.revision - seen) <= len(kind.history):
                    seen, changed = kind.revision, kind.changed
                    events = (kind.history[at] for at in range(-missed, 0))
                    if lines := "".join(line for matching, line in events if terms <= matching):
                        await response.write(lines.encode())
                    await changed.wait()
                await response.write(json.dumps({"type": "ERROR", "object": failure(410, "Expired")}).encode() + b"\n")
        except (TimeoutError, ConnectionError):
            pass
        return response
