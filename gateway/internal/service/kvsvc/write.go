package kvsvc

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A write is a Put, a DeleteRange, or a Txn that may change keys. Every write takes the same steps:
//
//  1. prepareWrite checks the request, identifies the caller and translates the request.
//  2. users.Authority.CheckRequest checks the caller's permissions.
//  3. writer.admits or writer.reserve checks the alarms and the quotas.
//  4. The store evaluates, logs and applies the operation.
//  5. writeResponse builds the response.
//
// Most writes take these steps without a goroutine of their own (asyncCall). writer.write runs the same
// steps synchronously, and blocks where necessary.

// writer runs the writes of the KV and Lease services.
type writer struct {
	*service.Base
	cfg   Config
	store Store
	// lastSuccess is when the store last answered an asyncCall's write, in Unix nanoseconds.
	lastSuccess atomic.Int64
}

// write runs a write and waits for its response.
func (w *writer) write(ctx context.Context, req any) (any, error) {
	op, by, err := w.prepareWrite(ctx, req, w.Users.Identify)
	if err != nil {
		return nil, err
	}
	res, err := w.doAs(ctx, by, op, func(ctx context.Context, by users.Caller) error { return w.Users.CheckRequest(ctx, by, req) })
	if err != nil {
		return nil, err
	}
	return w.writeResponse(op, &res, new(request.ReusedAnswers)), nil
}

// prepareWrite checks and translates a write. It does not block, except inside the identify callback.
func (w *writer) prepareWrite(
	ctx context.Context, req any, identify func(context.Context) (users.Caller, error),
) (op evaluate.Op, by users.Caller, err error) {
	// Report errors in the same order as etcd: first a malformed request, then a bad token, then an oversized request.
	var tooLarge error
	switch r := req.(type) {
	case *pb.PutRequest:
		if err = request.CheckPut(r); err == nil {
			op = new(request.ToPut(r))
			tooLarge = request.CheckPutSize(r, w.cfg.MaxRequestBytes)
		}
	case *pb.DeleteRangeRequest:
		if err = request.CheckDelete(r); err == nil {
			op = new(request.ToDelete(r))
			tooLarge = request.CheckSize(r, w.cfg.MaxRequestBytes)
		}
	case *pb.TxnRequest:
		if err = request.CheckTxn(r, w.cfg.MaxTxnOps); err == nil {
			op = &request.ToTxn(r).Txn
			tooLarge = request.CheckTxnSize(r, w.cfg.MaxRequestBytes)
		}
	default:
		panic("kvsvc: the request is not a write")
	}
	if err != nil {
		return nil, by, err
	}
	if by, err = identify(ctx); err != nil {
		return nil, by, rpcerr.ToGRPC(err)
	}
	return op, by, tooLarge
}

// writeResponse builds the response to a write. The response is valid only until the next call with the same
// request.ReusedAnswers.
func (w *writer) writeResponse(op evaluate.Op, res *evaluate.Result, reuse *request.ReusedAnswers) any {
	switch op := op.(type) {
	case *evaluate.Txn:
		if !res.Succeeded {
			w.cfg.Resources.AfterConflict(op, res.Revision)
		}
		a := request.ResetOrNew(&reuse.Txn)
		w.FillHeader(&a.Header, res.Revision)
		return a.Fill(op, res)
	case *evaluate.DeleteRange:
		a := new(request.DeleteAnswer)
		w.FillHeader(&a.Header, res.Revision)
		return a.Fill(res)
	default:
		a := request.ResetOrNew(&reuse.Put)
		w.FillHeader(&a.Header, res.Revision)
		return a.Fill(res)
	}
}

// writeRule checks a caller's permission for a write. Its context carries the write's timeout.
type writeRule func(context.Context, users.Caller) error

// doAs runs a write on behalf of a [users.Caller], if the given rule permits the write. If users or roles change in the
// meantime, doAs checks the permissions again and retries. It stops retrying after the request timeout.
func (w *writer) doAs(ctx context.Context, by users.Caller, op evaluate.Op, may writeRule) (res evaluate.Result, err error) {
	bounded := ctx
	deadline, ok := ctx.Deadline()
	// Range deletes and lease revocations get no timeout here. storage/member lets them run as long as they make
	// progress.
	if !evaluate.DeletesRanges(op) && (!ok || deadline.Sub(w.Clock.Now()) > w.cfg.RequestTimeout) {
		var cancel context.CancelFunc
		bounded, cancel = context.WithTimeout(ctx, w.cfg.RequestTimeout)
		defer cancel()
	}
	// retryUntil limits the retries of the writes that have no timeout.
	var retryUntil time.Time
	rule := func(by users.Caller) error { return may(bounded, by) }
	err = w.Users.Write(bounded, by, rule, func(checked evaluate.TableVersion) (err error) {
		if res, err = w.do(bounded, op, checked); !errors.Is(err, evaluate.ErrRecordsChanged) {
			return err
		}
		if now := w.Clock.Now(); retryUntil.IsZero() {
			retryUntil = now.Add(w.cfg.RequestTimeout)
		} else if now.After(retryUntil) {
			return context.DeadlineExceeded
		}
		return err
	})
	return res, rpcerr.ToGRPC(rpcerr.TranslateTimeout(ctx, err))
}

// do checks the CORRUPT alarm and the quotas, and passes a write to the store. The caller must convert the error for
// the client, with rpcerr.ToGRPC.
func (w *writer) do(ctx context.Context, op evaluate.Op, checked evaluate.TableVersion) (res evaluate.Result, err error) {
	r, err := w.reserve(ctx, op)
	if err != nil {
		return res, err
	}
	defer r.release()
	res, err = w.store.Do(ctx, op, checked)
	if errors.Is(err, evaluate.ErrMigrating) {
		return res, migrationsvc.MigratingError(w.store)
	}
	return res, err
}
