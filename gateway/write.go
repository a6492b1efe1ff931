package gateway

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A write is a Put, a DeleteRange, or a Txn that may change keys. Every write takes the same steps:
//
//  1. prepareWrite checks the request, identifies the caller and translates the request.
//  2. users.Authority.CheckRequest checks the caller's permissions.
//  3. writer.refusal checks the alarms and the quotas.
//  4. The store evaluates, logs and applies the operation.
//  5. writeResponse builds the response.
//
// Most writes take these steps without a goroutine of their own (asyncCall). writer.write runs the same
// steps synchronously, and blocks where necessary.

// writer runs the writes of the KV and Lease services.
type writer struct {
	*serviceBase
	resourceWatches *resourceWatches
	// groupQuotas holds the quotas of individual groups, in bytes.
	groupQuotas map[route.Group]int64
}

func newWriter(base *serviceBase, watches *resourceWatches) *writer {
	w := &writer{serviceBase: base, resourceWatches: watches, groupQuotas: map[route.Group]int64{}}
	for name, n := range w.cfg.GroupQuotaBytes {
		if g, ok := w.cfg.Routes.Lookup(name); ok && n > 0 {
			w.groupQuotas[g] = n
		}
	}
	return w
}

// write runs a write and waits for its response.
func (w *writer) write(ctx context.Context, req any) (any, error) {
	op, by, err := w.prepareWrite(ctx, req, w.users.Identify)
	if err != nil {
		return nil, err
	}
	res, err := w.doAs(ctx, by, op, func(ctx context.Context, by Caller) error { return w.users.CheckRequest(ctx, by, req) })
	if err != nil {
		return nil, err
	}
	return w.writeResponse(op, &res, new(reusedAnswers)), nil
}

// prepareWrite checks and translates a write. It does not block, except inside the identify callback.
func (w *writer) prepareWrite(
	ctx context.Context, req any, identify func(context.Context) (Caller, error),
) (op evaluate.Op, by Caller, err error) {
	// Report errors in the same order as etcd: first a malformed request, then a bad token, then an oversized request.
	var tooLarge error
	switch r := req.(type) {
	case *pb.PutRequest:
		if err = checkPut(r); err == nil {
			op, tooLarge = new(toPut(r)), checkPutSize(r, w.cfg.MaxRequestBytes)
		}
	case *pb.DeleteRangeRequest:
		if err = checkDelete(r); err == nil {
			op, tooLarge = new(toDelete(r)), checkSize(r, w.cfg.MaxRequestBytes)
		}
	case *pb.TxnRequest:
		if err = checkTxn(r, w.cfg.MaxTxnOps); err == nil {
			op, tooLarge = &toTxn(r).txn, checkTxnSize(r, w.cfg.MaxRequestBytes)
		}
	default:
		panic("gateway: the request is not a write")
	}
	if err != nil {
		return nil, by, err
	}
	if by, err = identify(ctx); err != nil {
		return nil, by, toGRPC(err)
	}
	return op, by, tooLarge
}

// writeResponse builds the response to a write. The response is valid only until the next call with the same
// reusedAnswers.
func (w *writer) writeResponse(op evaluate.Op, res *evaluate.Result, reuse *reusedAnswers) any {
	switch op := op.(type) {
	case *evaluate.Txn:
		if !res.Succeeded {
			w.wantProgressAfterConflict(op, res.Revision)
		}
		a := resetOrNew(&reuse.txn)
		w.fillHeader(&a.header, res.Revision)
		return a.fill(op, res)
	case *evaluate.DeleteRange:
		a := new(deleteAnswer)
		w.fillHeader(&a.header, res.Revision)
		return a.fill(res)
	default:
		a := resetOrNew(&reuse.put)
		w.fillHeader(&a.header, res.Revision)
		return a.fill(res)
	}
}

// writeRule checks a caller's permission for a write. Its context carries the write's timeout.
type writeRule func(context.Context, Caller) error

// doAs runs a write on behalf of a [Caller], if the given rule permits the write. If users or roles change in the
// meantime, doAs checks the permissions again and retries. It stops retrying after the request timeout.
func (w *writer) doAs(ctx context.Context, by Caller, op evaluate.Op, may writeRule) (res evaluate.Result, err error) {
	bounded := ctx
	deadline, ok := ctx.Deadline()
	// Range deletes and lease revocations get no timeout here. storage/member lets them run as long as they make
	// progress.
	if !evaluate.DeletesRanges(op) && (!ok || deadline.Sub(w.clock.Now()) > w.cfg.RequestTimeout) {
		var cancel context.CancelFunc
		bounded, cancel = context.WithTimeout(ctx, w.cfg.RequestTimeout)
		defer cancel()
	}
	// retryUntil limits the retries of the writes that have no timeout.
	var retryUntil time.Time
	rule := func(by Caller) error { return may(bounded, by) }
	err = w.users.Write(bounded, by, rule, func(checked evaluate.TableVersion) (err error) {
		if res, err = w.do(bounded, op, checked); !errors.Is(err, evaluate.ErrRecordsChanged) {
			return err
		}
		if now := w.clock.Now(); retryUntil.IsZero() {
			retryUntil = now.Add(w.cfg.RequestTimeout)
		} else if now.After(retryUntil) {
			return context.DeadlineExceeded
		}
		return err
	})
	return res, toGRPC(translateTimeout(ctx, err))
}

// do checks the CORRUPT alarm and the quotas, and passes a write to the store. The caller must convert the error for
// the client, with toGRPC.
func (w *writer) do(ctx context.Context, op evaluate.Op, checked evaluate.TableVersion) (res evaluate.Result, err error) {
	reservation, err := w.reserve(ctx, op)
	if err != nil {
		return res, err
	}
	defer reservation.Release()
	res, err = w.store.Do(ctx, op, checked)
	if errors.Is(err, evaluate.ErrMirroring) {
		return res, migratingError(w.store)
	}
	return res, err
}
