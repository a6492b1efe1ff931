package call

import (
	"context"
	"fmt"
	"log/slog"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/pkg/tracing"
)

// admit runs a unary call when it has its seats and its memory. The call keeps the memory until the answer is sent.
func (in *Interceptor) admit(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (resp any, err error) {
	c := in.cfg.Claims.New(ctx, service.CopiesOf(ctx, req))
	err = rpcerr.ErrInternal // A panic must close the claim too.
	defer func() { resp, err = c.CloseWhenSent(in.cfg.Codec, resp, err) }()
	if message, _ := req.(proto.Message); !c.Begin(req, proto.Size(message)) {
		return nil, in.cfg.Claims.Refuse()
	}
	err = c.Run(func() (err error) {
		resp, err = in.RunSeated(c, method, req, handler)
		return err
	})
	return resp, err
}

// RunSeated acquires seats for a unary call, and then runs the handler. The seats are released when the handler returns,
// except that a wide list keeps its seats until the answer is sent.
func (in *Interceptor) RunSeated(ctx context.Context, method string, req any, handler grpc.UnaryHandler) (any, error) {
	if in.cfg.Admission == nil {
		return handler(ctx, req)
	}
	v := in.cfg.Admission.Arrive(method, req)
	if err := in.WaitForSeat(ctx, &v, req); err != nil {
		return nil, err
	}
	if v.IsList() {
		return in.cfg.ServeList(ctx, v, req, handler)
	}
	defer v.Leave()
	return handler(ctx, req)
}

// WaitForSeat blocks until a call is admitted or refused.
func (in *Interceptor) WaitForSeat(ctx context.Context, v *admission.Visit, req any) error {
	if v.Admitted() {
		return nil
	}
	in.WaitBegan(ctx)
	err := v.Wait(ctx, req)
	in.WaitEnded(ctx, req, err)
	return err
}

// WaitBegan records that a call waits for admission.
func (in *Interceptor) WaitBegan(ctx context.Context) { in.tracer.recordOf(ctx).Mark(tracing.Queued) }

// WaitEnded records the outcome of a call's wait for admission.
func (in *Interceptor) WaitEnded(ctx context.Context, req any, err error) {
	if err == nil {
		in.tracer.recordOf(ctx).Mark(tracing.Admitted)
	} else if ctx.Err() == nil {
		in.cfg.Refusals.Add("too many requests are queued for execution", slog.String("request", fmt.Sprintf("%T", req)))
	}
}
