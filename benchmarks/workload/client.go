package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/benchmarks/requests"
)

// Each [Load] has its own key prefix, called a folder, so that loads do not change each other's keys.
const (
	// readKeys is the number of keys that Prepare creates for the read benchmarks.
	readKeys = 10_000
	// putKeys is the default number of distinct keys in the put benchmarks.
	putKeys = 10_000
	// txnKeys is the number of keys per client in the txn loads.
	txnKeys = 16

	keyDigits = 8

	// readFolder names the folder (key prefix) in which Prepare puts its keys.
	readFolder = "read"
)

// client sends one request at a time. It reuses its request messages.
type client struct {
	kv     pb.KVClient
	random *rand.Rand
	values []byte // values is a buffer of random bytes. Each value that the client writes is a slice of it.
	// keys holds one reusable buffer for each key prefix. A buffer contains the prefix followed by a number, which is
	// overwritten for each request.
	keys [][]byte
	// key is the buffer that setKey wrote last.
	key []byte

	putRequest   pb.PutRequest
	rangeRequest pb.RangeRequest

	txnRequest *pb.TxnRequest
	compare    *pb.Compare
	expected   *pb.Compare_ModRevision
	mods       [txnKeys]int64
}

// valuesBytes is the size of the random buffer that all values are sliced from.
const valuesBytes = 4 << 20

// newClient makes client number n of the load.
func newClient(ctx context.Context, l Load, conn *grpc.ClientConn, n int, values []byte) (*client, func(context.Context) error, error) {
	c := &client{kv: pb.NewKVClient(conn), random: rand.New(rand.NewPCG(uint64(n), 0)), values: values}
	switch l.kind {
	case put:
		c.setFolders(l, l.Name)
		return c, func(ctx context.Context) error { return c.put(ctx, l.valueBytes, c.random.IntN(putKeys)) }, nil
	case txn:
		// A client must know the current revision of each key that it updates, so clients do not share keys.
		c.setFolders(l, fmt.Sprintf("%s/%04d", l.Name, n))
		return c, func(ctx context.Context) error { return c.txn(ctx, l.valueBytes) }, c.beginTxn(ctx)
	case get, serializableGet:
		c.setFolders(l, readFolder)
		c.rangeRequest.Serializable = l.kind == serializableGet
		return c, func(ctx context.Context) error { return c.get(ctx, l.valueBytes, c.random.IntN(readKeys)) }, nil
	}
	panic("workload: unknown kind of load")
}

func (c *client) setFolders(l Load, name string) {
	c.keys = nil
	for _, root := range l.folders() {
		c.keys = append(c.keys, fmt.Appendf(nil, "%s%s/%0*d", root, name, keyDigits, 0))
	}
}

// setKey builds key number i in c.key: a prefix, followed by i with leading zeros. The prefix is chosen round-robin.
func (c *client) setKey(i int) {
	c.key = c.keys[i%len(c.keys)]
	var digits [20]byte
	number := strconv.AppendInt(digits[:0], int64(i), 10)
	end := c.key[len(c.key)-keyDigits:]
	for j := range end {
		end[j] = '0'
	}
	copy(end[keyDigits-len(number):], number)
}

// value returns a value of the given size. Its bytes are random, so no server benefits from compression.
func (c *client) value(size int) []byte {
	at := c.random.IntN(len(c.values) - size)
	return c.values[at : at+size]
}

func (c *client) put(ctx context.Context, size, i int) error {
	c.setKey(i)
	c.putRequest.Key = c.key
	c.putRequest.Value = c.value(size)
	_, err := c.kv.Put(ctx, &c.putRequest)
	return err
}

func (c *client) get(ctx context.Context, size, i int) error {
	c.setKey(i)
	c.rangeRequest.Key = c.key
	c.rangeRequest.Limit = 1
	r, err := c.kv.Range(ctx, &c.rangeRequest)
	if err != nil {
		return err
	}
	if len(r.Kvs) != 1 || len(r.Kvs[0].Value) != size {
		return fmt.Errorf("reading key %s did not return a value of the expected size", c.key)
	}
	return nil
}

// create creates a key with the transaction that kube-apiserver uses.
func (c *client) create(ctx context.Context, size, i int) error {
	c.setKey(i)
	_, err := c.kv.Txn(ctx, requests.Create(c.key, c.value(size), 0))
	return err
}

// beginTxn reads the mod revisions of the client's existing keys. Each transaction needs the current mod revision of
// its key for the comparison.
func (c *client) beginTxn(ctx context.Context) error {
	for _, key := range c.keys {
		prefix := key[:len(key)-keyDigits]
		end := append([]byte(nil), prefix...)
		end[len(end)-1]++ // Increment the final '/' to get the end of the prefix's range.
		r, err := c.kv.Range(ctx, &pb.RangeRequest{Key: prefix, RangeEnd: end})
		if err != nil {
			return err
		}
		for _, kv := range r.Kvs {
			i, err := strconv.Atoi(string(kv.Key[len(prefix):]))
			if err != nil || i >= txnKeys {
				return fmt.Errorf("the store has an unexpected key %s", kv.Key)
			}
			c.mods[i] = kv.ModRevision
		}
	}
	c.expected = &pb.Compare_ModRevision{}
	c.compare = &pb.Compare{Result: pb.Compare_EQUAL, Target: pb.Compare_MOD, TargetUnion: c.expected}
	c.txnRequest = &pb.TxnRequest{
		Compare: []*pb.Compare{c.compare},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &c.putRequest}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &c.rangeRequest}}},
	}
	return nil
}

// errCompare aborts the run when a transaction's comparison fails. Such a transaction writes nothing, so counting it
// would inflate the result.
var errCompare = errors.New("a transaction's comparison failed on a key that only this client writes")

func (c *client) txn(ctx context.Context, size int) error {
	i := c.random.IntN(txnKeys)
	c.setKey(i)
	c.compare.Key = c.key
	c.expected.ModRevision = c.mods[i]
	c.putRequest.Key = c.key
	c.putRequest.Value = c.value(size)
	c.rangeRequest.Key = c.key
	r, err := c.kv.Txn(ctx, c.txnRequest)
	if err != nil {
		return err
	}
	if !r.Succeeded {
		return errCompare
	}
	c.mods[i] = r.Header.Revision
	return nil
}
