package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/shrink"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// newMembersCommand returns the commands about members that etcdctl lacks.
func newMembersCommand(environ []string) *cobra.Command {
	cmd := subcommand.New("members", "Wait for a cluster, retire members, permit a repair, or recover from a lost quorum")
	cmd.AddCommand(newMembersWait(), newMembersRetire(environ), newMembersShrink(environ), newMembersRepair(environ), newMembersRecover())
	subcommand.RefuseUnknownSubcommands(cmd, "a new member adds itself with --join, and etcdctl member list shows all")
	return cmd
}

func newMembersWait() *cobra.Command {
	cmd := subcommand.New("wait <metrics URL>...", "Wait until one of the members is ready")
	cmd.RunE = func(cmd *cobra.Command, urls []string) error {
		if len(urls) == 0 {
			return subcommand.UsageError{Err: errors.New("expected the members' metrics URLs, such as http://10.0.0.1:2381")}
		}
		for _, text := range urls {
			if u, err := url.Parse(text); err != nil || (u.Scheme != "http" && u.Scheme != "https") {
				return subcommand.UsageError{Err: fmt.Errorf("%q is not a URL such as http://10.0.0.1:2381", text)}
			}
		}
		return retryAloud(cmd.Context(), cmd, func() (all error) {
			for _, u := range urls {
				err := probe(cmd.Context(), u+"/readyz")
				if err == nil {
					return nil
				}
				all = errors.Join(all, err)
			}
			return explainMissingPods(all)
		})
	}
	return cmd
}

// explainMissingPods adds the usual cause if DNS does not know a member. A pod gets its name only when it is on a node.
func explainMissingPods(err error) error {
	if failure, ok := errors.AsType[*net.DNSError](err); !ok || !failure.IsNotFound {
		return err
	}
	return fmt.Errorf("%w\na member without an address has no running pod; \"kubectl describe pod\" says why. The chart needs a node "+
		"for each member: on fewer nodes, install it with scheduling.antiAffinity=preferred or members=1", err)
}

// probeTimeout exceeds the time after which a member without a quorum fails a read.
const probeTimeout = 15 * time.Second

// probe asks a health check.
func probe(ctx context.Context, target string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return err
	}
	answer, err := (&http.Client{Timeout: probeTimeout}).Do(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	switch answer.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusServiceUnavailable:
		return fmt.Errorf("%s: the check fails", target)
	}
	return fmt.Errorf("%s: %s", target, answer.Status)
}

// retryAloud calls try once a second until it succeeds or ctx ends. It prints each new error.
func retryAloud(ctx context.Context, cmd *cobra.Command, try func() error) error {
	for printed := ""; ; {
		err := try()
		if err == nil {
			return nil
		}
		if err.Error() != printed {
			printed = err.Error()
			fmt.Fprintln(cmd.ErrOrStderr(), "waiting:", printed)
		}
		if clock.Sleep(ctx, clock.Real{}, time.Second) != nil {
			return err
		}
	}
}

// shrinkStepTimeout limits one attempt to remove a member.
const shrinkStepTimeout = 30 * time.Second

func newMembersShrink(environ []string) *cobra.Command {
	cmd := subcommand.New("shrink", "Remove all members but the named ones, one at a time, while those serve")
	cmd.Args = subcommand.NoArguments
	var client connect.ClientFlags
	var keep, hosts []string
	fs := cmd.Flags()
	client.Add(fs)
	options.ListVar(fs, &keep, "keep", nil, "Names of the members that stay, comma-separated.")
	timeout := fs.Duration("timeout", time.Minute, "Time after which the command gives up.")
	settle := fs.Duration("settle", 8*time.Second, "Time for which no other member may appear. Members with --auto-join may be waiting for their turn.")
	options.ListVar(fs, &hosts, "if-resolves", nil, "Do nothing if DNS knows none of these hosts, such as the pods that would leave.")
	dryRun := fs.Bool("dry-run", false, "Only show the members that would be removed.")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if len(keep) == 0 {
			return subcommand.UsageError{Err: errors.New("--keep must name the members that stay")}
		}
		cfg, err := client.Config(cmd, environ)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		if len(hosts) > 0 && !slices.ContainsFunc(hosts, func(host string) bool { return mayExist(ctx, host) }) {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), "nothing to do: none of the hosts of --if-resolves exists")
			return err
		}
		if *dryRun {
			names, err := shrink.Plan(ctx, cfg, keep)
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), strings.Join(append([]string{fmt.Sprintf("would remove %d members", len(names))}, names...), "\n    "))
			}
			return err
		}
		unsettled := time.Now()
		numRemoved := 0
		return retryAloud(ctx, cmd, func() error {
			stepCtx, cancel := context.WithTimeout(cmd.Context(), shrinkStepTimeout)
			defer cancel()
			removed, err := shrink.Step(stepCtx, cfg, keep)
			switch {
			case err != nil:
				unsettled = time.Now()
				return err
			case removed != "":
				unsettled = time.Now()
				numRemoved++
				fmt.Fprintln(cmd.OutOrStdout(), "removed", removed)
			case time.Since(unsettled) >= *settle:
				fmt.Fprintf(cmd.ErrOrStderr(), "done: %d members have left\n", numRemoved)
				return nil
			}
			return errors.New("the members have not settled yet")
		})
	}
	return cmd
}

// explainNoQuorum returns the error of a command that needs a quorum. It replaces a timeout with its cause.
func explainNoQuorum(ctx context.Context, cfg dial.Config, failure error) error {
	const remedy = `start the other members, and see "pebbledash status"; if most are lost for good, see docs/operations/lost-quorum.md`
	if dial.IsLearner(failure) {
		return fmt.Errorf("%w; that member has no vote yet, so name one that has with --endpoints", connect.MemberError{Err: failure})
	}
	if !shrink.IsTransient(failure) {
		return connect.MemberError{Err: failure}
	}
	cfg.User = "" // A login needs a quorum.
	cfg.AllowNoQuorum = true
	var leader uint64
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		ctx, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
		defer cancel()
		answer, _ := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}) // It may need the login.
		leader = answer.GetLeader()
		return nil
	})
	switch {
	case err == nil && leader == 0:
		return errors.Join(errors.New("the cluster has no quorum, which this command needs: "+remedy), conn.Close())
	case err == nil:
		return errors.Join(fmt.Errorf("%w; the cluster has a leader now, so repeat the command", connect.MemberError{Err: failure}), conn.Close())
	case status.Code(err) == codes.DeadlineExceeded:
		return fmt.Errorf("no member answers at %s; a member that has started without a quorum serves no clients: check the "+
			"endpoints, %s", strings.Join(cfg.Endpoints, ", "), remedy)
	}
	return connect.MemberError{Err: failure}
}

// mayExist returns false only if DNS denies that the host exists.
func mayExist(ctx context.Context, host string) bool {
	_, err := net.DefaultResolver.LookupHost(ctx, host)
	failure, ok := errors.AsType[*net.DNSError](err)
	return !ok || !failure.IsNotFound
}
