package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/route"
)

// defaultQuotaName stands for all control planes without a quota of their own.
const defaultQuotaName = "default"

// quotaTimeout limits a whole "quota" command.
const quotaTimeout = time.Minute

func newQuotaCommand(environ []string) *cobra.Command {
	cmd := subcommand.New("quota", "Show and change the quotas of control planes and raft groups, without restarts")
	cmd.Long = `The cluster stores the quotas that you set here. Each overrides the same entry of the members'
--control-plane-quota-bytes or --group-quota-backend-bytes. Only root may run these commands.

    pebbledash quota set /team-a 2Gi
    pebbledash quota set default 1Gi       # for control planes without a quota of their own
    pebbledash quota set group:events 1Gi  # for a raft group
    pebbledash quota unset /team-a`
	set := newQuotaSubcommand(environ, "set PREFIX|default|group:NAME SIZE", "Set a quota; 0 means no limit", (*quotaRun).set)
	set.Flags().Bool("force", false, "Set the quota even if a control plane or a group is already larger, or if the prefix has no keys yet.")
	unset := newQuotaSubcommand(environ, "unset PREFIX|default|group:NAME", "Return to the quota of the members' flag, or to the default", (*quotaRun).unset)
	unset.Flags().Bool("force", false, "Remove the quota even if a control plane or a group is larger than the quota that then applies.")
	cmd.AddCommand(set, unset,
		newQuotaSubcommand(environ, "list", "List the size and the quota of each control plane and raft group", func(q *quotaRun, _ context.Context, _ []string) error {
			warnOfExceededQuotas(q.cmd.ErrOrStderr(), q.quotas)
			return q.print(q.quotas...)
		}))
	subcommand.RefuseUnknownSubcommands(cmd, "use list, set or unset")
	return cmd
}

// quotaRun holds the state of one run of a "quota" command.
type quotaRun struct {
	cmd    *cobra.Command
	cfg    dial.Config
	conn   *grpc.ClientConn
	quotas quotaList
}

func newQuotaSubcommand(environ []string, use, short string, run func(*quotaRun, context.Context, []string) error) *cobra.Command {
	cmd := subcommand.New(use, short)
	var client connect.ClientFlags
	client.Add(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if len(args) != strings.Count(use, " ") {
			return subcommand.UsageError{Err: fmt.Errorf("expected \"quota %s\", but got %d arguments", use, len(args))}
		}
		q := &quotaRun{cmd: cmd}
		if q.cfg, err = client.Config(cmd, environ); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), quotaTimeout)
		defer cancel()
		if q.conn, err = dial.First(ctx, q.cfg, q.load); err != nil {
			return err
		}
		defer q.conn.Close()
		return run(q, ctx, args)
	}
	return cmd
}

var errNoQuotaService = errors.New("the server cannot change quotas, and is probably etcd")

func listQuotas(ctx context.Context, conn *grpc.ClientConn) (*historypb.ListQuotasResponse, error) {
	switch resp, err := historypb.NewQuotasClient(conn).List(ctx, &historypb.ListQuotasRequest{}); {
	case status.Code(err) == codes.Unimplemented:
		return nil, errNoQuotaService
	case err != nil:
		return nil, connect.MemberError{Err: err}
	default:
		return resp, nil
	}
}

func (q *quotaRun) load(ctx context.Context, conn *grpc.ClientConn) error {
	resp, err := listQuotas(ctx, conn)
	q.quotas = resp.GetQuotas()
	return err
}

// askQuotas lists the quotas at the first endpoint that answers.
func askQuotas(ctx context.Context, cfg dial.Config) (resp *historypb.ListQuotasResponse, err error) {
	conn, err := dial.First(ctx, cfg, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		resp, err = listQuotas(ctx, conn)
		return err
	})
	if err != nil {
		return nil, err
	}
	return resp, conn.Close()
}

// memberQuotas is one member's answer. Members can differ in their flags.
type memberQuotas struct {
	*historypb.ListQuotasResponse
	name string
	err  error
}

// askMembers lists the quotas at all voters, at once.
func (q *quotaRun) askMembers(ctx context.Context) ([]memberQuotas, error) {
	ctx, cancel := context.WithTimeout(ctx, quotaTimeout/3)
	defer cancel()
	list, err := pb.NewClusterClient(q.conn).MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return nil, connect.MemberError{Err: err}
	}
	voters := slices.DeleteFunc(list.Members, (*pb.Member).GetIsLearner)
	all := make([]memberQuotas, len(voters))
	var asks sync.WaitGroup
	for i, m := range voters {
		asks.Go(func() {
			a := &all[i]
			cfg := q.cfg
			a.name = m.Name
			cfg.Endpoints = m.ClientURLs
			if m.ID == list.GetHeader().GetMemberId() {
				a.ListQuotasResponse, a.err = listQuotas(ctx, q.conn)
			} else {
				a.ListQuotasResponse, a.err = askQuotas(ctx, cfg)
			}
		})
	}
	asks.Wait()
	return all, nil
}

func isGroupQuota(prefix string) bool { return strings.HasPrefix(prefix, controlplanes.GroupTag) }

func parseQuotaPrefix(text string) (string, error) {
	if text == defaultQuotaName {
		return "", nil
	}
	if isGroupQuota(text) {
		return text, nil
	}
	prefix, err := route.ParsePrefix(text)
	if err != nil || !strings.HasPrefix(text, "/") {
		return "", fmt.Errorf("%q is not the prefix of one control plane, such as /team-a, a raft group, such as group:events, or the word %s", text, defaultQuotaName)
	}
	return string(prefix), nil
}

func (q *quotaRun) isForced() bool { return subcommand.FirstSet(q.cmd.Flags(), "force") != "" }

func (q *quotaRun) set(ctx context.Context, args []string) error {
	prefix, err := parseQuotaPrefix(args[0])
	bytes, sizeErr := bytesize.Parse(args[1])
	if err := cmp.Or(err, sizeErr); err != nil {
		return subcommand.UsageError{Err: err}
	}
	if isGroupQuota(prefix) && q.quotas.find(prefix) == nil {
		return fmt.Errorf("the member knows no %s; see \"pebbledash quota list\", and upgrade the member if that shows no groups", prefix)
	}
	if !q.isForced() && q.quotas.find(prefix) == nil {
		return fmt.Errorf("the store has no control plane %s; see \"pebbledash quota list\", or add --force for one that is yet to start", prefix)
	}
	return q.change(ctx, &historypb.SetQuotaRequest{Prefix: prefix, QuotaBytes: bytes})
}

func (q *quotaRun) unset(ctx context.Context, args []string) error {
	prefix, err := parseQuotaPrefix(args[0])
	if err != nil {
		return subcommand.UsageError{Err: err}
	}
	if q.quotas.find(prefix).GetOrigin() != controlplanes.OriginCommand {
		return fmt.Errorf("no quota is stored for %s; see \"pebbledash quota list\"", args[0])
	}
	return q.change(ctx, &historypb.SetQuotaRequest{Prefix: prefix, Unset: true})
}

// check returns an error if a change would stop the writes of a control plane or a group at any member that answers,
// or if such a member would ignore it.
func (q *quotaRun) check(ctx context.Context, r *historypb.SetQuotaRequest) error {
	members, err := q.askMembers(ctx)
	for _, m := range members {
		if m.err == nil && !r.Unset && isGroupQuota(r.Prefix) && quotaList(m.GetQuotas()).find(controlplanes.GroupTag+route.CoreName) == nil {
			return fmt.Errorf("member %s would ignore the stored quota of a group; upgrade it first, or add --force", m.name)
		}
		if e, bytes := quotaList(m.GetQuotas()).stoppedBy(r); e != nil {
			return fmt.Errorf("%s already holds %s, so a quota of %s would stop its writes at member %s; to do that, add --force",
				e.Prefix, bytesize.Binary(e.UsedBytes), bytesize.Binary(bytes), m.name)
		}
	}
	return err
}

// change checks and stores a change, prints the result, and waits until the members apply it.
func (q *quotaRun) change(ctx context.Context, r *historypb.SetQuotaRequest) error {
	if !q.isForced() {
		if err := q.check(ctx, r); err != nil {
			return err
		}
	}
	if _, err := historypb.NewQuotasClient(q.conn).Set(ctx, r); err != nil {
		return connect.MemberError{Err: err}
	}
	members, err := q.askMembers(ctx)
	if err := cmp.Or(err, q.load(ctx, q.conn)); err != nil {
		return fmt.Errorf("the change is stored, but cannot be read back: %w", err)
	}
	err = q.print(cmp.Or(q.quotas.find(r.Prefix), q.quotas.find("")))
	warnings := q.cmd.ErrOrStderr()
	warnOfExceededQuotas(warnings, q.quotas)
	for _, m := range members {
		if m.err != nil {
			fmt.Fprintf(warnings, "warning: the change is stored, but member %s has not confirmed it: %v\n", m.name, m.err)
		}
	}
	return err
}

func (q *quotaRun) print(quotas ...*historypb.Quota) error {
	table := display.NewTableWriter(q.cmd.OutOrStdout())
	table.Row("PREFIX", "SIZE", "QUOTA", "FROM")
	for _, e := range quotas {
		size := "-"
		quota := "none"
		if e.Prefix != "" {
			size = bytesize.Binary(e.UsedBytes)
		}
		if e.QuotaBytes > 0 {
			quota = bytesize.Binary(e.QuotaBytes)
		}
		table.Row(cmp.Or(e.Prefix, defaultQuotaName), size, quota, e.Origin)
	}
	return table.Flush()
}
