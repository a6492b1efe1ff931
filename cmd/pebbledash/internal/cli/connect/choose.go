package connect

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
)

// A Target is the listener that a command looks for if no endpoint is named.
type Target int

// The targets of commands.
const (
	// AnyServer is the client port of a member, or else of a mirror, or else of etcd.
	AnyServer Target = iota
	// MirrorOnly is the client port of a mirror.
	MirrorOnly
	// Console is like AnyServer, but for the operators' port.
	Console
)

type parserKey struct{}

// WithParser returns a context for a command, with which it finds the local members. The parser comes from the caller, because
// only the root command knows all flags.
func WithParser(ctx context.Context, parse Parser) context.Context {
	return context.WithValue(ctx, parserKey{}, parse)
}

// localServers returns the servers on this machine, the most likely one first.
func localServers(cmd *cobra.Command) []*Member {
	if cmd.Context() == nil {
		return nil
	}
	parse, ok := cmd.Context().Value(parserKey{}).(Parser)
	if !ok {
		return nil
	}
	return findAll(parse)
}

// LocalMember returns the member or the etcd of this machine, whether it runs or not, or nil if there is none. It never returns
// a mirror. It fails for several members, and for unreadable settings.
func LocalMember(cmd *cobra.Command) (*Member, error) {
	return choose(slices.DeleteFunc(localServers(cmd), func(m *Member) bool { return m.Kind == KindMirror }))
}

// LocalStore is like [LocalMember], but a promoted mirror counts too. If name is not empty, only a member of that name counts.
func LocalStore(cmd *cobra.Command, name string) (*Member, error) {
	m, err := choose(slices.DeleteFunc(localServers(cmd), func(m *Member) bool {
		return (m.Kind == KindMirror && !m.IsPromoted) || (name != "" && m.err == nil && m.Options.Member.Name != name)
	}))
	if m != nil && m.Origin == defaultOrigin {
		return nil, fmt.Errorf("%s holds a promoted mirror, whose flags are unknown", documentedMirrorDir)
	}
	return m, err
}

// HasLocalHistory reports whether a member or a mirror runs on this machine.
func HasLocalHistory(cmd *cobra.Command) bool {
	return slices.ContainsFunc(localServers(cmd), func(m *Member) bool {
		return m.err == nil && m.Kind != KindEtcd && m.standing == inUse && !m.IsStopped
	})
}

// choose returns the first of the sorted servers, unless another is as likely. It returns nil if there is none.
func choose(servers []*Member) (*Member, error) {
	var names []string
	for _, m := range servers {
		switch {
		case compareMembers(servers[0], m) != 0:
		case m.err != nil:
			return nil, fmt.Errorf("cannot read the settings of this machine's member in %s: %w", m.Origin, m.err)
		default:
			names = append(names, m.withEndpoint())
		}
	}
	switch len(names) {
	case 0:
		return nil, nil
	case 1:
		return servers[0], nil
	}
	return nil, subcommand.UsageError{Err: fmt.Errorf("this machine has several members: %s", strings.Join(names, "; "))}
}

// withEndpoint names the member, and a URL of it.
func (m *Member) withEndpoint() string {
	if urls := dialURLs(m.Options.Client.ListenURLs); len(urls) > 0 {
		return m.String() + " at " + urls[0].String()
	}
	return m.String()
}

// chooseLocal returns the server that a command without endpoints means, or nil for the default endpoint.
func (f *ClientFlags) chooseLocal(cmd *cobra.Command) (*Member, error) {
	var denied *Member
	servers := slices.DeleteFunc(localServers(cmd), func(m *Member) bool {
		if f.Target == MirrorOnly && m.Kind != KindMirror && m.Kind != KindUnknown {
			return true
		}
		// Only root can read the files that every package installs, and their defaults need no certificate. A user with
		// certificates needs no files either.
		if errors.Is(m.err, fs.ErrPermission) && (packagedUnit(m.Origin) != "" || f.hasTLS()) {
			if denied == nil {
				denied = m
			}
			return true
		}
		return m.standing == unused
	})
	if denied != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: only root can read %s; to reach a server that it describes, run as root, or set --endpoints\n", denied.Origin)
	}
	m, err := choose(f.preferDefault(servers))
	if err != nil {
		return nil, fmt.Errorf("%w; %s --endpoints", err, remedy(err))
	}
	if m != nil && f.hasOtherDefault(cmd.Context(), m, servers) {
		fmt.Fprintf(cmd.ErrOrStderr(), "note: using the server at %s; for %s, set --endpoints\n", f.Endpoints[0], m.withEndpoint())
		return nil, nil
	}
	if m != nil && m.IsStopped {
		for _, other := range servers[1:] {
			if other.err == nil && other.standing == inUse && !other.IsStopped {
				fmt.Fprintln(cmd.ErrOrStderr(), "note: this machine also has", other.withEndpoint())
			}
		}
	}
	return m, nil
}

// preferDefault narrows equally likely servers down to those at the default endpoint, if there are any.
//
// REQUIRES: f.Endpoints has its default value, and the servers are sorted.
func (f *ClientFlags) preferDefault(servers []*Member) []*Member {
	if f.Target == Console {
		return servers
	}
	preferred := slices.DeleteFunc(slices.Clone(servers), func(m *Member) bool {
		isOwn, _ := m.serves(f.Endpoints[0])
		return !isOwn || compareMembers(servers[0], m) != 0
	})
	if len(preferred) == 0 {
		return servers
	}
	return preferred
}

// hasOtherDefault reports whether a server other than the chosen one listens at the default endpoint. It may be in a container,
// behind a tunnel, started by hand, or described in a file that only root can read, and so be missing from servers.
//
// REQUIRES: f.Endpoints has its default value.
func (f *ClientFlags) hasOtherDefault(ctx context.Context, chosen *Member, servers []*Member) bool {
	if f.Target == Console || (f.PrefersMirror && chosen.Kind == KindMirror) {
		return false
	}
	endpoint := f.Endpoints[0]
	if slices.ContainsFunc(servers, func(m *Member) bool {
		isOwn, _ := m.serves(endpoint)
		return isOwn && (m == chosen || m.Kind == KindEtcd)
	}) {
		return false
	}
	conn, err := (&net.Dialer{Timeout: f.dialTimeout}).DialContext(ctx, "tcp", endpoint)
	if err != nil {
		// A server that is overloaded lets the attempt time out.
		return !errors.Is(err, syscall.ECONNREFUSED)
	}
	_ = conn.Close()
	return true
}

// useLocal fills in the endpoint of the local server and its certificates, if there is one.
func (f *ClientFlags) useLocal(cmd *cobra.Command) error {
	m, err := f.chooseLocal(cmd)
	if m == nil && err == nil && f.Target == MirrorOnly && !f.hasTLS() {
		// A mirror that the command cannot see may still run with the default flags.
		return f.addCertificatesOf(cmd, func(m *Member) bool { return m.Kind == KindMirror })
	}
	if m == nil {
		return err
	}
	listen := m.Options.Client.ListenURLs
	if f.Target == Console {
		listen = m.Options.Monitoring.ListenOperatorsURLs
		if !m.Options.Monitoring.Console && m.DropIn == "" {
			return fmt.Errorf("%s has no console; start it with --console and --listen-operators-urls", m)
		}
	}
	if err := m.reach(&f.Access, listen); err != nil {
		return fmt.Errorf("cannot connect to %s: %w", m, err)
	}
	f.IsLocal = true
	m.announce(cmd, &f.Access)
	return nil
}

// announce tells the user what the command has chosen.
func (m *Member) announce(cmd *cobra.Command, a *Access) {
	fmt.Fprintf(cmd.ErrOrStderr(), "note: using %s: %s\n", m, a.flags())
	if m.DropIn != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s may change these settings, and is not read\n", m.DropIn)
	}
}

// AddLocalCertificates fills in the certificates that a lacks, if all its endpoints belong to one server on this machine.
func (a *Access) AddLocalCertificates(cmd *cobra.Command) error {
	return a.addCertificatesOf(cmd, func(m *Member) bool { return m.standing != unused || m.IsEarlier })
}

func (a *Access) addCertificatesOf(cmd *cobra.Command, isCandidate func(*Member) bool) error {
	if len(a.Endpoints) == 0 || (a.CertFile != "" && (a.CAFile != "" || a.SkipsVerify)) || strings.HasPrefix(a.Endpoints[0], "http://") {
		return nil
	}
	for _, m := range localServers(cmd) {
		numOwn := 0
		numSecure := 0
		for _, endpoint := range a.Endpoints {
			isOwn, isSecure := m.serves(endpoint)
			if isOwn {
				numOwn++
			}
			if isSecure {
				numSecure++
			}
		}
		switch {
		case numOwn == 0 || !isCandidate(m):
			continue
		case numSecure == len(a.Endpoints):
			before := a.flags()
			if err := m.addCertificates(a); err != nil {
				return fmt.Errorf("cannot connect to %s: %w", m, err)
			}
			if a.flags() != before {
				m.announce(cmd, a)
			}
		case numSecure > 0 && !a.hasTLS():
			fmt.Fprintf(cmd.ErrOrStderr(), "note: not using the certificates of %s, because other endpoints are named too\n", m)
		}
		return nil
	}
	return nil
}
