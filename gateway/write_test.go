package gateway

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// BenchmarkWrite sends writes to a member on an in-memory file system. The figures include the client. With
// 4 seats nearly every write waits in a queue.
func BenchmarkWrite(b *testing.B) {
	put := kvreq.PutOf("k")
	txn := kvreq.KubeTxn("k", 0)
	txn.Compare[0].Result = pb.Compare_NOT_EQUAL
	for _, seats := range []int{200, 4} {
		limiter, err := admission.New(admission.Config{MaxMutatingInflight: seats})
		require.NoError(b, err)
		_, addr := serve(b, Config{Admission: limiter}, servicetest.OpenMember(b, engine.NewMem(), nil))
		kv := pb.NewKVClient(dial(b, addr))
		run := func(verb string, send func(context.Context) error) {
			b.Run(fmt.Sprintf("seats=%d/%s", seats, verb), func(b *testing.B) {
				b.ReportAllocs()
				b.SetParallelism(16)
				b.RunParallel(func(next *testing.PB) {
					for next.Next() {
						if err := send(b.Context()); err != nil {
							b.Error(err)
						}
					}
				})
			})
		}
		run("put", func(ctx context.Context) error { _, err := kv.Put(ctx, put); return err })
		run("txn", func(ctx context.Context) error { _, err := kv.Txn(ctx, txn); return err })
	}
}
