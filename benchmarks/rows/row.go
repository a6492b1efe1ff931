package rows

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/genproto/googleapis/api/annotations"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
)

// A Row is one form of a method, a page or a command.
type Row struct {
	// Name begins with the method, as in "KV/Range one key", or with "page" or "command".
	Name string
	// Method is nil for pages and commands.
	Method protoreflect.MethodDescriptor
	// Page is a path on the clients' port, or on the operators' if IsOwn is set.
	Page string
	// Script is a command for bash. commands.go lists its variables.
	Script string

	// IsOwn is set if etcd has no counterpart.
	IsOwn bool
	// Grows is set if the job of an own row grows with the store, as that of a backup does.
	Grows bool
	// Clients is the number of concurrent callers in the benchmark. 0 means one.
	Clients int
	// IsExclusive is set if a call changes the cluster so that no other call can run beside it.
	IsExclusive bool
	// NeedsLeader is set if a follower refuses the call.
	NeedsLeader bool
	// Compacts is set if the row frees the store's past. Such rows come last.
	Compacts bool
	// Waits is set if a client keeps the call open. See [Target.Hold].
	Waits bool
	// Refusal matches the error that the call must get. It is empty if the call must succeed.
	Refusal string

	// sendsSeveral is set if a call has several requests. The JSON API takes only one.
	sendsSeveral bool
	// request returns the request of call n. All its answers are read and dropped.
	request func(s *Session, n int64) proto.Message
	// run replaces request, for a call that depends on its answers.
	run step
	// prepare and clean run before and after each call, and open and close before and after all. None of them is measured.
	prepare, clean step
	open, close    func(ctx context.Context, s *Session) error
	// lastJSON holds the last request that was sent as JSON.
	lastJSON *atomic.Pointer[encodedRequest]
}

// A step is a part of call n. No two calls of a store have the same number.
type step func(ctx context.Context, s *Session, n int64) error

// forms holds the rows of methods, by their full names. The Name of such a row is only that of the form.
type forms map[string][]Row

// files holds the descriptors of all services.
var files = []protoreflect.FileDescriptor{
	pb.File_rpc_proto,
	lockpb.File_gateway_lockpb_lock_proto,
	electionpb.File_gateway_electionpb_election_proto,
	healthpb.File_grpc_health_v1_health_proto,
	backuppb.File_gateway_backuppb_backup_proto,
	historypb.File_gateway_historypb_history_proto,
	memberpb.File_gateway_memberpb_checkup_proto,
	memberpb.File_gateway_memberpb_member_proto,
	migrationpb.File_gateway_migrationpb_migration_proto,
	searchpb.File_gateway_searchpb_search_proto,
}

// All returns all rows, in the order in which they can run on one store.
func All() ([]*Row, error) {
	known := forms{}
	for _, some := range []forms{kvForms(), watchForms(), leaseForms(), lockForms(), authForms(), maintenanceForms(), ownForms()} {
		maps.Copy(known, some)
	}
	var all []*Row
	for _, file := range files {
		for i := range file.Services().Len() {
			some, err := known.ofService(file.Services().Get(i))
			if err != nil {
				return nil, err
			}
			all = append(all, some...)
		}
	}
	all = slices.Concat(all, pages(), commands())
	slices.SortStableFunc(all, func(a, b *Row) int { return a.phase() - b.phase() })
	return all, nil
}

// phase orders the rows. Own rows come first, because the large values that the others write would distort their growth.
func (r *Row) phase() int {
	switch {
	case r.Compacts:
		return 2
	case r.IsOwn:
		return 0
	}
	return 1
}

func (f forms) ofService(service protoreflect.ServiceDescriptor) (all []*Row, err error) {
	for i := range service.Methods().Len() {
		method := service.Methods().Get(i)
		some := f[fullName(method)]
		if len(some) == 0 {
			return nil, fmt.Errorf("the method %s has no row: add its ordinary forms to benchmarks/rows", method.FullName())
		}
		for _, r := range some {
			r.Name = strings.TrimSpace(fmt.Sprintf("%s/%s %s", service.Name(), method.Name(), r.Name))
			r.Method = method
			r.lastJSON = new(atomic.Pointer[encodedRequest])
			r.IsOwn = strings.HasPrefix(string(service.FullName()), "pebbledash.")
			all = append(all, &r)
		}
	}
	return all, nil
}

// fullName returns the name of a method in a gRPC call.
func fullName(method protoreflect.MethodDescriptor) string {
	return fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
}

// HasJSON reports whether the JSON API can serve the row.
func (r *Row) HasJSON() bool { return r.Method != nil && !r.sendsSeveral && jsonPath(r.Method) != "" }

// HasSteps reports whether a call needs [Session.Prepare] or [Session.Clean].
func (r *Row) HasSteps() bool { return r.prepare != nil || r.clean != nil }

func jsonPath(method protoreflect.MethodDescriptor) string {
	rule, _ := proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule)
	return rule.GetPost()
}

// always returns the request function of a row whose calls are all the same.
func always(request proto.Message) func(*Session, int64) proto.Message {
	return func(*Session, int64) proto.Message { return request }
}

// invoke returns a step that calls a unary method through gRPC.
func invoke(method string, request func(*Session, int64) proto.Message) step {
	return func(ctx context.Context, s *Session, n int64) error { return s.invoke(ctx, method, request(s, n)) }
}

// inOrder returns a step that runs steps until one fails.
func inOrder(steps ...step) step {
	return func(ctx context.Context, s *Session, n int64) error {
		for _, next := range steps {
			if err := next(ctx, s, n); err != nil {
				return err
			}
		}
		return nil
	}
}
