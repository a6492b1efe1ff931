package loopback

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// ErrAbandoned means that a handler has stopped waiting for the callback of [Follow], which is still running.
var ErrAbandoned = status.Error(codes.Unavailable, "pebbledash: the client has stopped reading or is slow; try again")

// Follow calls a streaming method with one request, and passes each response to onResponse. It needs no goroutine. To the
// handler, a response is unsent until onResponse returns. So the handler's limits for slow clients cover the callback.
//
// Follow returns the first error of onResponse, or else the outcome of the call. The callback never runs concurrently
// with itself. It outlives Follow only if the error is [ErrAbandoned].
func Follow[R any](ctx context.Context, c Conn, name string, req any, onResponse func(*R) error) error {
	server, err := c.newServerStream(ctx, name)
	if err != nil {
		return err
	}
	defer server.cancel()
	// A handler may send on another goroutine. mu guards the variables below. Only the locks of contexts are taken under it.
	var (
		mu        sync.Mutex
		isRunning bool
		failure   error
	)
	server.deliver = func(data mem.BufferSlice) error {
		defer data.Free()
		mu.Lock()
		ended := server.ctx.Err()
		isRunning = isRunning || ended == nil
		mu.Unlock()
		if ended != nil {
			return status.FromContextError(ended).Err()
		}
		resp := new(R)
		err := c.loopback.decodeResponse(data, resp)
		if err == nil {
			err = onResponse(resp)
		}
		mu.Lock()
		defer mu.Unlock()
		isRunning = false
		failure = err
		if err != nil {
			server.cancel() // To the handler, the client has left.
		}
		return nil
	}
	if err := server.push(req); err != nil {
		return toStatus(ctx, err)
	}
	server.closeSend()
	err = server.run()
	mu.Lock()
	defer mu.Unlock()
	switch {
	case isRunning:
		return ErrAbandoned
	case failure != nil:
		return failure
	}
	return toStatus(ctx, err)
}
