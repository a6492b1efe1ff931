package call

import (
	"context"
	"math/rand/v2"
	"strings"
	"time"
	"unicode"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/tracing"
)

// This file creates OpenTelemetry traces. A traced call records the time at which it passes each step, such as
// "queued" and "admitted". The periods between the steps become child spans of the call's span.
//
// Only unary calls and RangeStream are traced. Other streams, such as watches, stay open too long for a useful trace.

// tracer creates the spans of calls. A nil tracer means that tracing is off.
type tracer struct {
	tracer trace.Tracer
	clock  clock.Clock
	// perMillion is the sampling rate for calls without a trace context.
	perMillion uint64
}

func newTracer(provider trace.TracerProvider, perMillion int32, clk clock.Clock) *tracer {
	if provider == nil {
		return nil
	}
	return &tracer{
		tracer:     provider.Tracer("github.com/pebbledash/pebbledash/gateway"),
		clock:      clk,
		perMillion: uint64(perMillion),
	}
}

// tracedCall is a traced call. A nil *tracedCall stands for an untraced call; tracedCall.end then does nothing.
type tracedCall struct {
	*tracer
	ctx   context.Context
	span  trace.Span
	marks *tracing.Request
}

// begin starts a span if the call is sampled. If the client sent no sampling decision, the call is sampled at random.
func (t *tracer) begin(ctx context.Context, method string) (context.Context, *tracedCall) {
	parents := metadata.ValueFromIncomingContext(ctx, "traceparent")
	if len(parents) > 0 && isUnsampled(parents[0]) {
		return ctx, nil
	}
	ctx, ok := t.withParent(ctx, parents)
	if !ok && rand.Uint64N(million) >= t.perMillion {
		return ctx, nil
	}
	name := strings.TrimPrefix(method, "/")
	ctx, span := t.tracer.Start(ctx, name,
		trace.WithSpanKind(trace.SpanKindServer),
		trace.WithTimestamp(t.clock.Now()),
		trace.WithAttributes(
			// The span's name and attributes match etcd's.
			attribute.String("rpc.system.name", "grpc"),
			attribute.String("rpc.method", name),
		))
	if !span.IsRecording() {
		span.End()
		return ctx, nil
	}
	c := &tracedCall{tracer: t, ctx: ctx, span: span, marks: tracing.New(t.clock)}
	return tracing.NewContext(ctx, c.marks), c
}

const million = 1_000_000

// isUnsampled reports whether a W3C traceparent header says that the client is not tracing this call. That case is
// common, so isUnsampled avoids a full parse and looks at the "sampled" flag directly: the lowest bit of the last hex
// digit.
func isUnsampled(parent string) bool {
	const (
		version = "00-"
		length  = 55
	)
	return len(parent) == length && strings.HasPrefix(parent, version) && strings.IndexByte("02468ace", parent[length-1]) >= 0
}

// withParent reads the client's span from the W3C traceparent header and adds it to ctx. It reports whether the header
// names a valid span.
func (t *tracer) withParent(ctx context.Context, parents []string) (context.Context, bool) {
	if len(parents) == 0 {
		return ctx, false
	}
	carrier := propagation.MapCarrier{"traceparent": parents[0]}
	if states := metadata.ValueFromIncomingContext(ctx, "tracestate"); len(states) > 0 {
		carrier["tracestate"] = strings.Join(states, ",")
	}
	ctx = propagation.TraceContext{}.Extract(ctx, carrier)
	return ctx, trace.SpanContextFromContext(ctx).IsValid()
}

// childSpans lists the phases of a call that get their own spans.
var childSpans = []struct {
	name string
	// These fields list the steps at which the span can start and end. From each list, the span uses the first step
	// that the call did not skip.
	from, to []tracing.Step
}{
	{"queue", []tracing.Step{tracing.Queued}, []tracing.Step{tracing.Admitted}},
	{"forward", []tracing.Step{tracing.Forwarded}, []tracing.Step{tracing.Returned}},
	{"pending", []tracing.Step{tracing.Submitted}, []tracing.Step{tracing.Evaluating}},
	{"evaluate", []tracing.Step{tracing.Evaluating}, []tracing.Step{tracing.Evaluated}},
	{"log", []tracing.Step{tracing.Proposed}, []tracing.Step{tracing.Logged, tracing.Committed, tracing.Applied}},
	{"commit", []tracing.Step{tracing.Logged}, []tracing.Step{tracing.Committed}},
	{"apply", []tracing.Step{tracing.Committed}, []tracing.Step{tracing.Applied}},
	{"confirm", []tracing.Step{tracing.Confirming}, []tracing.Step{tracing.Confirmed}},
	{"point", []tracing.Step{tracing.ReadPointRequested}, []tracing.Step{tracing.ReadPointReceived, tracing.Ready}},
	{"wait", []tracing.Step{tracing.ReadPointReceived, tracing.Returned}, []tracing.Step{tracing.Ready}},
	{"read", []tracing.Step{tracing.Reading}, []tracing.Step{tracing.Read}},
}

// end ends the call's span, and creates its child spans.
func (c *tracedCall) end(err error) {
	if c == nil {
		return
	}
	now := c.clock.Now()
	for _, s := range childSpans {
		from, ok := c.firstStepTime(s.from)
		if !ok {
			continue
		}
		to, ok := c.firstStepTime(s.to)
		if !ok {
			to = now
		}
		if to.Before(from) {
			// Skip a span that would end before it starts. This happens if the other members commit an entry before
			// this member has written it to its own log.
			continue
		}
		_, span := c.tracer.tracer.Start(c.ctx, s.name, trace.WithTimestamp(from))
		if !ok {
			span.SetStatus(codes.Error, "the call ended before this step finished")
		}
		span.End(trace.WithTimestamp(to))
	}
	code := canonicalCodeName(rpcerr.CodeOf(err).String())
	c.span.SetAttributes(attribute.String("rpc.response.status_code", code))
	if err != nil {
		c.span.SetStatus(codes.Error, code)
	}
	c.span.End(trace.WithTimestamp(now))
}

// canonicalCodeName spells a gRPC code as gRPC's specification does: DeadlineExceeded becomes DEADLINE_EXCEEDED.
func canonicalCodeName(code string) string {
	switch code {
	case "OK":
		return code
	case "Canceled":
		return "CANCELLED"
	}
	var b strings.Builder
	for i, r := range code {
		if unicode.IsUpper(r) && i > 0 {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToUpper(r))
	}
	return b.String()
}

func (c *tracedCall) firstStepTime(steps []tracing.Step) (at time.Time, ok bool) {
	for _, s := range steps {
		if at, ok = c.marks.At(s); ok {
			return at, true
		}
	}
	return at, false
}

// recordOf returns a call's trace data, or nil if the call is not traced. The receiver may be nil.
func (t *tracer) recordOf(ctx context.Context) *tracing.Request {
	if t == nil {
		return nil
	}
	return tracing.From(ctx)
}
