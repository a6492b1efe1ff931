"""What a program in Python does with an etcd: the library etcd3, over gRPC's core in C.

The address is the first argument; an error ends it.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import etcd3
import grpc

host, port = sys.argv[1].removeprefix("http://").split(":")
client = etcd3.client(host=host, port=int(port), timeout=60, grpc_options={"grpc.max_receive_message_length": -1}.items())

# Keys, with values of all sizes.
for size in (0, 1, 1000, 16_384, 300_000, 1_400_000):
    client.put("py/value", b"v" * size)
    assert client.get("py/value")[0] == b"v" * size, size
assert client.get("py/none") == (None, None)
try:
    client.put("", "v")
except grpc.RpcError as e:
    assert e.code() == grpc.StatusCode.INVALID_ARGUMENT, e
else:
    raise AssertionError("a put without a key has passed")

# Many calls at once over one connection, and a list that is larger than its windows.
names = [f"py/many/{i:04}" for i in range(2000)]
with ThreadPoolExecutor(32) as pool:
    list(pool.map(lambda name: client.put(name, name * 100), names))
assert [value.decode() for value, _ in client.get_prefix("py/many/")] == [name * 100 for name in names]
for prefix, count in (("py/many/", len(names)), ("py/many/none", 0)):
    answer = client.get_prefix_response(prefix)
    assert (len(answer.kvs), answer.count, answer.more) == (count, count, False), answer.count


# Transactions.
def swap(old, new):
    value = client.transactions.value("py/txn")
    return client.transaction(
        compare=[value == old],
        success=[client.transactions.put("py/txn", new)],
        failure=[client.transactions.get("py/txn")],
    )[0]


client.put("py/txn", "a")
assert swap("a", "b")
assert not swap("a", "c")

# Watches, and the end of a lease.
events, cancel = client.watch_prefix("py/watched/")
lease = client.lease(60)
client.put("py/watched/a", "x", lease)
assert next(events).value == b"x"
lease.refresh()
lease.revoke()
assert isinstance(next(events), etcd3.events.DeleteEvent)
cancel()

assert client.delete_prefix("py/").deleted == len(names) + 2
client.close()
