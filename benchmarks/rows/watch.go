package rows

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"
)

const (
	// missed is the prefix of the changes that a watch catches up with.
	missed    = "/registry/replicasets/missed/"
	numMissed = 500
	// watched is the key of the waiting watchers.
	watched = "/registry/services/specs/default/watched"
)

func watchForms() forms {
	idle := &pb.WatchCreateRequest{Key: []byte("/registry/idle/"), RangeEnd: endOf("/registry/idle/")}
	filtered := &pb.WatchCreateRequest{Key: idle.Key, Filters: slices.Repeat([]pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}, 100_000)}
	return forms{
		pb.Watch_Watch_FullMethodName: {
			{Name: "idle", Waits: true, run: firstAnswer(creating(idle))},
			{Name: "with 100,000 filters", Waits: true, run: firstAnswer(creating(filtered))},
			{Name: "100 on one stream", Waits: true, sendsSeveral: true, run: createWatches},
			{Name: "catching up 500 events", open: writeMissed, run: catchUp(false)},
			{Name: "catching up with previous values", open: writeMissed, run: catchUp(true)},
			{Name: "an event for one watcher", IsExclusive: true, open: startWatchers(1), close: stopWatchers, run: notifyWatchers},
			{Name: "an event for 1,000 watchers", IsExclusive: true, open: startWatchers(1000), close: stopWatchers, run: notifyWatchers},
		},
		healthpb.Health_Check_FullMethodName: {{request: always(&healthpb.HealthCheckRequest{})}},
		healthpb.Health_List_FullMethodName:  {{request: always(&healthpb.HealthListRequest{})}},
		healthpb.Health_Watch_FullMethodName: {{Waits: true, run: firstAnswer(&healthpb.HealthCheckRequest{})}},
	}
}

func creating(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

// firstAnswer returns a step that reads the first answer of a stream that does not end.
func firstAnswer(request proto.Message) step {
	return func(ctx context.Context, s *Session, _ int64) error {
		if err := s.ask(ctx, request, nil); err != nil {
			return err
		}
		s.hold(ctx)
		return nil
	}
}

func createWatches(ctx context.Context, s *Session, _ int64) error {
	const count = 100
	stream, err := s.newStream(ctx)
	if err != nil {
		return err
	}
	for i := range int64(count) {
		if err := ignoreEOF(stream.SendMsg(creating(&pb.WatchCreateRequest{Key: fmt.Append(nil, "/registry/idle/", i)}))); err != nil {
			return err
		}
	}
	for range count {
		if _, err := nextEvents(receiverOf(stream)); err != nil {
			return err
		}
	}
	s.hold(ctx)
	return nil
}

// nextEvents reads a watch's next response, and returns the number of its events.
func nextEvents(receive receiver) (int, error) {
	var answer pb.WatchResponse
	if err := receive(&answer); err != nil {
		return 0, err
	}
	if answer.CompactRevision > 0 {
		return 0, errors.New("the watch's revision has been compacted")
	} else if answer.Canceled {
		return 0, errors.New(answer.CancelReason)
	}
	return len(answer.Events), nil
}

func writeMissed(ctx context.Context, s *Session) error {
	if err := noteRevision(ctx, s); err != nil {
		return err
	}
	return putMany(numMissed, 1, func(_, i int64) *pb.PutRequest {
		return &pb.PutRequest{Key: fmt.Append(nil, missed, i%100), Value: eventValues().Value(int(i), 0)}
	})(ctx, s, 0)
}

func catchUp(prevKV bool) step {
	return func(ctx context.Context, s *Session, _ int64) error {
		receive, err := s.send(ctx, creating(&pb.WatchCreateRequest{
			Key: []byte(missed), RangeEnd: endOf(missed), StartRevision: s.revision + 1, PrevKv: prevKV,
		}))
		for seen := 0; err == nil && seen < numMissed; {
			var more int
			more, err = nextEvents(receive)
			seen += more
		}
		return err
	}
}

// watchers are streams that each watch the key watched.
type watchers struct {
	receivers []receiver
	stop      context.CancelFunc
}

func startWatchers(count int) func(context.Context, *Session) error {
	return func(ctx context.Context, s *Session) error {
		// The streams outlast this step, but must not hang in it.
		lasting, stop := context.WithCancel(context.WithoutCancel(ctx))
		defer context.AfterFunc(ctx, stop)()
		s.watchers = &watchers{stop: stop}
		for range count {
			receive, err := s.send(lasting, creating(&pb.WatchCreateRequest{Key: []byte(watched)}))
			if err == nil {
				_, err = nextEvents(receive)
			}
			if err != nil {
				stop()
				return err
			}
			s.watchers.receivers = append(s.watchers.receivers, receive)
		}
		return nil
	}
}

func stopWatchers(_ context.Context, s *Session) error {
	s.watchers.stop()
	return nil
}

func notifyWatchers(ctx context.Context, s *Session, n int64) error {
	defer context.AfterFunc(ctx, s.watchers.stop)()
	if err := s.invoke(ctx, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte(watched), Value: randomValue(n, 1000)}); err != nil {
		return err
	}
	for _, receive := range s.watchers.receivers {
		if err := receive(nil); err != nil {
			return err
		}
	}
	return nil
}
