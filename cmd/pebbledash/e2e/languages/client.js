// A typical JavaScript client of etcd. It uses the library etcd3, over Node's own HTTP/2.
// The first argument is the server's address. Any error ends the program.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Etcd3 } from 'etcd3';

const client = new Etcd3({ hosts: process.argv[2], grpcOptions: { 'grpc.max_receive_message_length': -1 } });

// Keys, with values of all sizes.
for (const size of [0, 1, 1000, 16_384, 300_000, 1_400_000]) {
  const value = Buffer.alloc(size, 'v');
  await client.put('js/value').value(value);
  assert.ok(value.equals(await client.get('js/value').buffer()), `a value of ${size} bytes`);
}
assert.equal(await client.get('js/none').string(), null);
await assert.rejects(Promise.resolve(client.put('').value('v')), /key is not provided/);

// Many calls at once over one connection, and a list that is larger than its windows.
const names = Array.from({ length: 1000 }, (_, i) => `js/many/${String(i).padStart(4, '0')}`);
await Promise.all(names.map((name) => client.put(name).value(name.repeat(100))));
const all = await client.getAll().prefix('js/many/').strings();
assert.deepEqual(Object.keys(all).sort(), names);
assert.ok(names.every((name) => all[name] === name.repeat(100)));
for (const [prefix, count] of [['js/many/', names.length], ['js/many/none', 0]]) {
  const answer = await client.getAll().prefix(prefix).exec();
  assert.deepEqual([answer.kvs.length, Number(answer.count), answer.more], [count, count, false]);
}

// Transactions.
const swap = (from, to) =>
  client.if('js/txn', 'Value', '==', from).then(client.put('js/txn').value(to)).else(client.get('js/txn')).commit();
await client.put('js/txn').value('a');
assert.equal((await swap('a', 'b')).succeeded, true);
assert.equal((await swap('a', 'c')).succeeded, false);

// Watches, and the end of a lease.
const watcher = await client.watch().prefix('js/watched/').create();
const lease = client.lease(60);
const put = once(watcher, 'put');
await lease.put('js/watched/a').value('x');
assert.equal((await put)[0].value.toString(), 'x');
await lease.keepaliveOnce();
const gone = once(watcher, 'delete');
await lease.revoke();
assert.equal((await gone)[0].key.toString(), 'js/watched/a');
await watcher.cancel();

assert.equal((await client.delete().prefix('js/')).deleted, String(names.length + 2));
client.close();
