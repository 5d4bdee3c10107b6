"""Calls the driver as Kubernetes does. The field numbers are those of csi.proto."""

import itertools
import os
from contextlib import contextmanager

import grpc
import pytest

from driver import DEADLINE_S
from wire import decode, encode

MIB = 1 << 20
ONE_NODE, MANY_READERS, MANY_WRITERS = 1, 3, 5
NUMBERS = itertools.count()


def call(driver, method, request):
    service = "Node" if method.startswith("Node") else "Controller"
    # Go's gRPC, and so Kubernetes, sends this authority.
    with grpc.insecure_channel(driver.endpoint(service.lower()), [("grpc.default_authority", "localhost")]) as channel:
        return decode(channel.unary_unary(f"/csi.v1.{service}/{method}")(encode(request), timeout=DEADLINE_S))


@contextmanager
def refused(code, text):
    with pytest.raises(grpc.RpcError) as caught:
        yield
    assert caught.value.code().name == code and text in caught.value.details(), caught.value


def fails_with(number):
    return pytest.raises(OSError, match=os.strerror(number))


class Volume:
    def __init__(self, driver, path=None, mode=MANY_WRITERS, options=(), group=""):
        self.driver = driver
        self.id = path or f"pvc-{next(NUMBERS)}"
        self.capability = {2: {2: list(options), 3: group}, 3: {1: mode}}
        self.staging = driver.dir / f"staging {next(NUMBERS)}"
        self.staging.mkdir()

    def call(self, method, fields):
        return call(self.driver, method, {1: self.id, **fields})

    def create(self, size=MIB, source=None, **parameters):
        pairs = [{1: key, 2: value} for key, value in parameters.items()]
        reply = self.call("CreateVolume", {2: {1: size}, 3: self.capability, 4: pairs, 6: source or []})
        assert decode(reply[1][0]) == {1: [size], 2: [self.id.encode()]} | ({4: [encode(source)]} if source else {})
        return self

    def stage(self):
        self.call("NodeStageVolume", {3: self.staging, 4: self.capability})
        return self

    def publish(self, target=None, read_only=False):
        target = target or self.driver.dir / f"pod {next(NUMBERS)}"
        self.call("NodePublishVolume", {3: self.staging, 4: target, 5: self.capability, 6: read_only})
        return target

    def release(self, *targets):
        for target in targets:
            self.call("NodeUnpublishVolume", {2: target})
        self.call("NodeUnstageVolume", {2: self.staging})
