package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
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
	cmd := subcommand.New("quota", "Show and change the quotas of control planes, without restarts")
	cmd.Long = `The cluster stores the quotas that you set here. Each overrides the same entry of the members'
--control-plane-quota-bytes. Only root may run these commands.

    pebbledash quota set /team-a 2Gi
    pebbledash quota set default 1Gi       # for control planes without a quota of their own
    pebbledash quota unset /team-a`
	set := newQuotaSubcommand(environ, "set PREFIX|default SIZE", "Set a quota; 0 means no limit", (*quotaRun).set)
	set.Flags().Bool("force", false, "Set the quota even if a control plane is already larger, or if the prefix has no keys yet.")
	cmd.AddCommand(set,
		newQuotaSubcommand(environ, "unset PREFIX|default", "Return to the quota of the members' flag, or to the default", (*quotaRun).unset),
		newQuotaSubcommand(environ, "list", "List the size and the quota of each control plane", func(q *quotaRun, _ context.Context, _ []string) error {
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
	quotas []*historypb.Quota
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

var errNoQuotaService = errors.New("the server cannot change quotas, because it is etcd or an older Pebbledash; upgrade it")

func (q *quotaRun) load(ctx context.Context, conn *grpc.ClientConn) error {
	switch resp, err := historypb.NewQuotasClient(conn).List(ctx, &historypb.ListQuotasRequest{}); {
	case status.Code(err) == codes.Unimplemented:
		return errNoQuotaService
	case err != nil:
		return connect.MemberError{Err: err}
	default:
		q.quotas = resp.Quotas
		return nil
	}
}

// find returns the entry for a prefix, or nil.
func (q *quotaRun) find(prefix string) *historypb.Quota {
	if i := slices.IndexFunc(q.quotas, func(e *historypb.Quota) bool { return e.Prefix == prefix }); i >= 0 {
		return q.quotas[i]
	}
	return nil
}

func parseQuotaPrefix(text string) (string, error) {
	if text == defaultQuotaName {
		return "", nil
	}
	prefix, err := route.ParsePrefix(text)
	if err != nil || !strings.HasPrefix(text, "/") {
		return "", fmt.Errorf("%q is not the prefix of one control plane, such as /team-a, or the word %s", text, defaultQuotaName)
	}
	return string(prefix), nil
}

func (q *quotaRun) set(ctx context.Context, args []string) error {
	prefix, err := parseQuotaPrefix(args[0])
	bytes, sizeErr := bytesize.Parse(args[1])
	if err := cmp.Or(err, sizeErr); err != nil {
		return subcommand.UsageError{Err: err}
	}
	if subcommand.FirstSet(q.cmd.Flags(), "force") == "" {
		if q.find(prefix) == nil {
			return fmt.Errorf("the store has no control plane %s; see \"pebbledash quota list\", or add --force for one that is yet to start", prefix)
		}
		for _, e := range q.quotas {
			if (e.Prefix == prefix || prefix == "" && e.Origin == controlplanes.OriginDefault) && bytes > 0 && bytes < e.UsedBytes && bytes != e.QuotaBytes {
				return fmt.Errorf("%s already holds %s, so a quota of %s would stop its writes; to do that, add --force",
					e.Prefix, bytesize.Binary(e.UsedBytes), bytesize.Binary(bytes))
			}
		}
	}
	return q.change(ctx, &historypb.SetQuotaRequest{Prefix: prefix, QuotaBytes: bytes})
}

func (q *quotaRun) unset(ctx context.Context, args []string) error {
	prefix, err := parseQuotaPrefix(args[0])
	if err != nil {
		return subcommand.UsageError{Err: err}
	}
	if q.find(prefix).GetOrigin() != controlplanes.OriginCommand {
		return fmt.Errorf("no quota is stored for %s; see \"pebbledash quota list\"", args[0])
	}
	return q.change(ctx, &historypb.SetQuotaRequest{Prefix: prefix, Unset: true})
}

// change stores a change, prints the result, and waits until the members apply it.
func (q *quotaRun) change(ctx context.Context, r *historypb.SetQuotaRequest) error {
	members, err := pb.NewClusterClient(q.conn).MemberList(ctx, &pb.MemberListRequest{})
	if err == nil {
		_, err = historypb.NewQuotasClient(q.conn).Set(ctx, r)
	}
	if err != nil {
		return connect.MemberError{Err: err}
	}
	if err := q.load(ctx, q.conn); err != nil {
		return fmt.Errorf("the change is stored, but cannot be read back: %w", err)
	}
	failures := q.print(cmp.Or(q.find(r.Prefix), q.find("")))
	for _, m := range members.Members {
		if m.ID == members.GetHeader().GetMemberId() || m.IsLearner {
			continue
		}
		cfg := q.cfg
		cfg.Endpoints = m.ClientURLs
		switch conn, err := dial.First(ctx, cfg, q.load); {
		case err == nil:
			_ = conn.Close()
		case errors.Is(err, errNoQuotaService):
			failures = errors.Join(failures, fmt.Errorf("the change is stored, but member %s keeps the quota of its flag until it is upgraded", m.Name))
		default:
			fmt.Fprintf(q.cmd.ErrOrStderr(), "warning: the change is stored, but member %s has not confirmed it: %v\n", m.Name, err)
		}
	}
	return failures
}

func (q *quotaRun) print(quotas ...*historypb.Quota) error {
	table := display.NewTableWriter(q.cmd.OutOrStdout())
	table.Row("PREFIX", "SIZE", "QUOTA", "FROM")
	for _, e := range quotas {
		size, quota := "-", "none"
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
