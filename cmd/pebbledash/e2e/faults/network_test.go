//go:build linux

package faults

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/flock"
)

const (
	// slots is the maximum number of networks on one machine at a time.
	slots = 16

	// clientNode is the node number of the test process, in which all clients run.
	clientNode = 254

	// unusedMAC is a MAC address that no node has. Packets to it are lost silently.
	unusedMAC = "02:00:0a:61:ff:ff"
)

// network consists of a switch, one namespace for each member, and links from the members and the clients to the
// switch. The switch has its own namespace, so that the machine's packet filters do not affect it.
//
//	           namespace pbf0s
//	          +---------------+
//	  pbf0c --| c   bridge  1 |-- eth0, 10.97.0.1  namespace pbf0m1
//	10.97.0.254             2 |-- eth0, 10.97.0.2  namespace pbf0m2
//	          |             3 |-- eth0, 10.97.0.3  namespace pbf0m3
//	          +---------------+
//
// Nodes have static ARP entries for each other. To cut one direction of a link, the test changes the sender's
// ARP entry for the receiver to an unused hardware address. Packets are then lost silently, even on open
// connections. Those connections continue when the entry is restored.
//
// Names and addresses include a slot number. A file lock reserves the slot for this network.
type network struct {
	slot int
	lock *flock.Lock
	size int // number of members
}

// unsupportedReason returns "" if this machine can create a test network. Otherwise it returns the reason why it
// cannot.
func unsupportedReason() string {
	if os.Geteuid() != 0 {
		return "needs root, for network namespaces and mounts"
	}
	for _, tool := range []string{"ip", "nsenter", "mount", "umount", "mkfs.ext4", "ss"} {
		if _, err := exec.LookPath(tool); err != nil {
			return "needs " + tool + " on the PATH"
		}
	}
	probe := fmt.Sprintf("pbf-probe-%d", os.Getpid())
	if err := run("ip", "netns", "add", probe); err != nil {
		return fmt.Sprintf("needs network namespaces: %v", err)
	}
	if err := run("ip", "netns", "del", probe); err != nil {
		return err.Error()
	}
	return ""
}

// run runs a command. An error includes the command's output.
func run(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// newNetwork creates a network, which is removed when the test ends.
func newNetwork(t *testing.T, size int) *network {
	t.Helper()
	n := &network{size: size}
	if err := n.reserve(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(n.clear(), n.lock.Close()); err != nil {
			t.Error(err)
		}
	})
	// Remove the remains of an earlier run that was killed.
	if err := n.clear(); err != nil {
		t.Fatal(err)
	}
	if err := n.build(); err != nil {
		t.Fatal(err)
	}
	return n
}

// reserve locks a free slot. The kernel releases the lock when this process exits.
func (n *network) reserve() error {
	for n.slot = range slots {
		path := filepath.Join(os.TempDir(), fmt.Sprintf("pebbledash-faults-%d.lock", n.slot))
		lock, err := flock.Open(path, os.O_CREATE|os.O_RDWR, flock.Exclusive)
		if errors.Is(err, flock.ErrLocked) {
			continue
		}
		if err != nil {
			return err
		}
		n.lock = lock
		return lock.Err()
	}
	return fmt.Errorf("all %d networks are in use", slots)
}

func (n *network) name(suffix string) string { return fmt.Sprintf("pbf%d%s", n.slot, suffix) }

// namespace returns the name of a member's network namespace.
func (n *network) namespace(node int) string { return n.name("m" + strconv.Itoa(node)) }

func (n *network) address(node int) string { return fmt.Sprintf("10.97.%d.%d", n.slot, node) }

func (n *network) macAddress(node int) string {
	return fmt.Sprintf("02:00:0a:61:%02x:%02x", n.slot, node)
}

// scratch returns the folder for the members' disks. The path is fixed, so that if a test run is killed, a
// later run can remove its files.
func (n *network) scratch() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("pebbledash-faults-%d", n.slot))
}

// nodes returns the numbers of all nodes, including clientNode.
func (n *network) nodes() []int {
	all := []int{clientNode}
	for i := range n.size {
		all = append(all, i+1)
	}
	return all
}

func (n *network) build() error {
	sw := n.name("s")
	if err := run("ip", "netns", "add", sw); err != nil {
		return err
	}
	if err := run("ip", "-n", sw, "link", "add", "bridge", "type", "bridge"); err != nil {
		return err
	}
	if err := run("ip", "-n", sw, "link", "set", "bridge", "up"); err != nil {
		return err
	}
	for _, node := range n.nodes() {
		if err := n.plug(node); err != nil {
			return err
		}
	}
	return n.heal()
}

// plug connects a node to the switch.
func (n *network) plug(node int) error {
	sw := n.name("s")
	port := fmt.Sprintf("p%d", node)
	if node != clientNode {
		ns := n.namespace(node)
		if err := run("ip", "netns", "add", ns); err != nil {
			return err
		}
		if err := run("ip", "-n", ns, "link", "set", "lo", "up"); err != nil {
			return err
		}
	}
	for _, args := range [][]string{
		{"link", "add", n.device(node), "address", n.macAddress(node), "type", "veth", "peer", "name", port, "netns", sw},
		{"addr", "add", n.address(node) + "/24", "dev", n.device(node)},
		{"link", "set", n.device(node), "up"},
	} {
		if err := n.runIP(node, args...); err != nil {
			return err
		}
	}
	return run("ip", "-n", sw, "link", "set", port, "master", "bridge", "up")
}

func (n *network) device(node int) string {
	if node == clientNode {
		return n.name("c")
	}
	return "eth0"
}

func (n *network) runIP(node int, args ...string) error {
	if node != clientNode {
		args = append([]string{"-n", n.namespace(node)}, args...)
	}
	return run("ip", args...)
}

// cut drops all packets from one node to another. The other direction still works.
func (n *network) cut(from, to int) error { return n.setARPEntry(from, to, unusedMAC) }

// restoreLink undoes cut.
func (n *network) restoreLink(from, to int) error { return n.setARPEntry(from, to, n.macAddress(to)) }

func (n *network) setARPEntry(from, to int, mac string) error {
	return n.runIP(from, "neigh", "replace", n.address(to), "lladdr", mac, "dev", n.device(from), "nud", "permanent")
}

// limit sets the bandwidth of a member's link in both directions. rate is in the syntax of tc.
func (n *network) limit(node int, rate string) error {
	end := func(namespace, device string) error {
		return run("tc", "-n", namespace, "qdisc", "replace", "dev", device, "root", "tbf", "rate", rate, "burst", "16k", "limit", "1m")
	}
	return errors.Join(end(n.namespace(node), n.device(node)), end(n.name("s"), fmt.Sprintf("p%d", node)))
}

// unlimit undoes limit.
func (n *network) unlimit(node int) error {
	end := func(namespace, device string) error {
		return run("tc", "-n", namespace, "qdisc", "del", "dev", device, "root")
	}
	return errors.Join(end(n.namespace(node), n.device(node)), end(n.name("s"), fmt.Sprintf("p%d", node)))
}

// split cuts the links between the given members and all other members, in both directions. Clients can still reach all
// members.
func (n *network) split(some ...int) error { return n.forEachLink(some, false, n.cut) }

// isolate is like split, and also cuts the members off from the clients.
func (n *network) isolate(some ...int) error { return n.forEachLink(some, true, n.cut) }

// forEachLink calls fn for each link between the given nodes and the other nodes, once in each direction.
func (n *network) forEachLink(nodes []int, alsoClients bool, fn func(from, to int) error) error {
	var errs []error
	for _, a := range n.nodes() {
		if slices.Contains(nodes, a) || (a == clientNode && !alsoClients) {
			continue
		}
		for _, b := range nodes {
			errs = append(errs, fn(a, b), fn(b, a))
		}
	}
	return errors.Join(errs...)
}

// resetConnections resets the connections between a node and other members, and discards the data in flight.
func (n *network) resetConnections(node int) error {
	for _, other := range n.nodes() {
		if other == node || other == clientNode {
			continue
		}
		for _, way := range [][2]int{{node, other}, {other, node}} {
			if err := run("nsenter", "--net=/run/netns/"+n.namespace(way[0]), "--", "ss", "--kill", "dst", n.address(way[1])); err != nil {
				return err
			}
		}
	}
	return nil
}

// heal restores all links.
func (n *network) heal() error {
	var errs []error
	for _, a := range n.nodes() {
		for _, b := range n.nodes() {
			if a != b {
				errs = append(errs, n.restoreLink(a, b))
			}
		}
	}
	return errors.Join(errs...)
}

// clear removes the network's namespaces and links, and kills the processes in these namespaces.
func (n *network) clear() error {
	out, err := exec.Command("ip", "netns", "list").Output()
	if err != nil {
		return err
	}
	var mine []string
	for _, line := range strings.Split(string(out), "\n") {
		name, _, _ := strings.Cut(line, " ")
		if name == n.name("s") || strings.HasPrefix(name, n.name("m")) {
			mine = append(mine, name)
		}
	}
	var errs []error
	for _, name := range mine {
		errs = append(errs, killAll(name))
	}
	// A killed process may hang on a frozen disk. It exits when clearDisks thaws the disk.
	errs = append(errs, clearDisks(n.scratch()))
	// Unplug the clients before deleting the namespaces. Otherwise unplugClients would race with the kernel, which
	// removes a deleted namespace's links in the background.
	errs = append(errs, n.unplugClients())
	for _, name := range mine {
		errs = append(errs, run("ip", "netns", "del", name))
	}
	return errors.Join(errs...)
}

// unplugClients deletes the link between the clients and the switch. It succeeds if the link does not exist.
func (n *network) unplugClients() error {
	err := run("ip", "link", "del", n.device(clientNode))
	if _, missing := net.InterfaceByName(n.device(clientNode)); missing != nil {
		return nil //nolint:nilerr // The link is gone, regardless of the command's result.
	}
	return err
}

// killAll kills the processes in a network namespace, such as members that an aborted test run has left behind.
func killAll(namespace string) error {
	out, err := exec.Command("ip", "netns", "pids", namespace).Output()
	if err != nil {
		return err
	}
	for _, word := range strings.Fields(string(out)) {
		pid, err := strconv.Atoi(word)
		if err != nil {
			return err
		}
		if pid == os.Getpid() { // One of our own threads is in the namespace.
			continue
		}
		if err := unix.Kill(pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
	}
	return nil
}
