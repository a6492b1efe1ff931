package rights

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/pebbledash/pebbledash/gateway/operators/console"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// withEachKindOfToken runs fn with a member that has users. m.root is logged in.
func withEachKindOfToken(t *testing.T, fn func(t *testing.T, m *member)) {
	t.Helper()
	key := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(key, []byte("nobody knows this key"), 0o600))
	for kind, options := range map[string]string{"simple": "", "jwt": ",sign-method=HS256,ttl=1h,priv-key=" + key} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			m := start(t, nil, server.Config{Args: []string{"--auth-token=" + kind + options}})
			m.enableAuth(t)
			m.root = m.logIn(t, "root")
			fn(t, m)
		})
	}
}

func (m *member) logIn(t *testing.T, user string) *clientv3.Client {
	t.Helper()
	return etcdclient.New(t, clientv3.Config{Username: user, Password: user}, m.Endpoint())
}

// succeeds returns a function that takes the results of a call, and requires its success.
func succeeds(t *testing.T) func(any, error) {
	t.Helper()
	return func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
}

// A sample is a valid request for a method.
type sample struct {
	method  protoreflect.MethodDescriptor
	request proto.Message
}

// samples returns a request for each method that the member serves. It takes the first one in testdata/table.txt.
func (m *member) samples(t *testing.T) (all []sample) {
	t.Helper()
	table, err := os.ReadFile("testdata/table.txt")
	require.NoError(t, err)
	_, metrics := get(t, nil, m.metrics+"/metrics")
	seen := map[string]bool{}
	for _, match := range regexp.MustCompile(`grpc_service="([\w.]+)"`).FindAllStringSubmatch(metrics, -1) {
		if seen[match[1]] {
			continue
		}
		seen[match[1]] = true
		service, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(match[1]))
		require.NoError(t, err)
		methods := service.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			s := sample{methods.Get(i), dynamicpb.NewMessage(methods.Get(i).Input())}
			if row := regexp.MustCompile(`(?m)^` + s.name() + ` (.*)$`).FindSubmatch(table); row != nil {
				require.NoError(t, prototext.Unmarshal(row[1], s.request))
			}
			all = append(all, s)
		}
	}
	require.Greater(t, len(all), 60)
	return all
}

func (s sample) name() string {
	return fmt.Sprintf("%s/%s", s.method.Parent().FullName(), s.method.Name())
}

// overGRPC returns the first response, or the error.
func (s sample) overGRPC(t *testing.T, conn *grpc.ClientConn, token string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(t.Context(), "token", token), testTimeout)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/"+s.name())
	require.NoError(t, err)
	_ = stream.SendMsg(s.request) // RecvMsg has the error.
	response := dynamicpb.NewMessage(s.method.Output())
	if err := stream.RecvMsg(response); err != nil {
		return err.Error()
	}
	return prototext.Format(response)
}

// overJSON is like overGRPC. It returns false if the method has no JSON route.
func (s sample) overJSON(t *testing.T, url, token string) (string, bool) {
	t.Helper()
	rule, _ := proto.GetExtension(s.method.Options(), annotations.E_Http).(*annotations.HttpRule)
	if rule.GetPost() == "" {
		return "", false
	}
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url+rule.GetPost(), strings.NewReader(protojson.Format(s.request)))
	require.NoError(t, err)
	r.Header.Set("Authorization", token)
	resp, err := (&http.Client{Timeout: testTimeout}).Do(r)
	require.NoError(t, err)
	defer resp.Body.Close()
	var first map[string]any
	if err := json.NewDecoder(resp.Body).Decode(&first); err != nil {
		return err.Error(), true
	}
	return fmt.Sprint(first), true
}

// TestEndedTokenOpensNoService sends an ended token to every method, every JSON route and every page.
func TestEndedTokenOpensNoService(t *testing.T) {
	t.Parallel()
	withEachKindOfToken(t, func(t *testing.T, m *member) {
		t.Helper()
		ctx := t.Context()
		must := succeeds(t)
		samples := m.samples(t)
		conn := etcdclient.New(t, clientv3.Config{}, m.Endpoint()).ActiveConnection()
		for user, change := range map[string]func(user string){
			"new-password": func(user string) { must(m.root.UserChangePassword(ctx, user, "new")) },
			"deleted":      func(user string) { must(m.root.UserDelete(ctx, user)) },
			"demoted":      func(user string) { must(m.root.UserRevokeRole(ctx, user, "root")) },
			"role-deleted": func(user string) { must(m.root.RoleDelete(ctx, user)) },
			"recreated": func(user string) {
				must(m.root.UserDelete(ctx, user))
				must(m.root.UserAdd(ctx, user, user))
				must(m.root.UserGrantRole(ctx, user, "root"))
			},
		} {
			m.addUser(t, user, "/", "0")
			must(m.root.UserGrantRole(ctx, user, "root"))
			login, err := m.root.Authenticate(ctx, user, user)
			require.NoError(t, err)
			must(m.root.RoleAdd(ctx, "unrelated-to-"+user))
			must(etcdclient.New(t, clientv3.Config{Token: login.Token}, m.Endpoint()).UserList(ctx))

			change(user)
			for _, s := range samples {
				want := "invalid auth token|revision of auth store is old"
				switch {
				case s.method.Name() == "Authenticate" || s.method.Parent().Name() == "Health":
					continue // They take no token.
				case s.method.Name() == "Observe":
					want = "^" + io.EOF.Error() + "$" // As in etcd, the stream ends without a response.
				}
				assert.Regexp(t, want, s.overGRPC(t, conn, login.Token), "%s: %s", user, s.name())
				if answer, ok := s.overJSON(t, m.Endpoint(), login.Token); ok {
					assert.Regexp(t, want, answer, "%s: %s as JSON", user, s.name())
				}
			}
			paths := []string{apiPath + "clustermembers", apiPath + "objectversions", apiPath + "storedresources?watch=true"}
			for _, page := range console.Routes() {
				paths = append(paths, console.Path+page)
			}
			for _, path := range paths {
				code, _ := get(t, nil, m.plain+path, "Authorization", "Bearer "+login.Token)
				assert.Equal(t, http.StatusUnauthorized, code, "%s: %s", user, path)
			}
		}
	})
}

// An open watch ends with the right. etcd's client logs in again by itself, and goes on with the watches that it still may have.
func TestWatchEndsWithItsRight(t *testing.T) {
	t.Parallel()
	withEachKindOfToken(t, func(t *testing.T, m *member) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		must := succeeds(t)
		m.addUser(t, "lent", "/lent", "")
		for user, c := range map[string]struct {
			change       func(user string)
			want         error
			keepsTheRest bool
		}{
			"new-password": {func(user string) { must(m.root.UserChangePassword(ctx, user, "new")) }, rpctypes.ErrAuthFailed, false},
			"deleted":      {func(user string) { must(m.root.UserDelete(ctx, user)) }, rpctypes.ErrAuthFailed, false},
			"role-revoked": {func(user string) { must(m.root.UserRevokeRole(ctx, user, user)) }, rpctypes.ErrPermissionDenied, true},
			"permission-revoked": {
				func(user string) { must(m.root.RoleRevokePermission(ctx, user, "/lost", "")) }, rpctypes.ErrPermissionDenied, true,
			},
		} {
			m.addUser(t, user, "/lost", "")
			must(m.root.UserGrantRole(ctx, user, "lent"))
			client := m.logIn(t, user)
			m.put(t, "/other", "") // etcd's client resumes a quiet watch at the revision of its creation, and would repeat its event.
			lost := client.Watch(ctx, "/lost", clientv3.WithCreatedNotify())
			require.True(t, (<-lost).Created)
			lent := client.Watch(ctx, "/lent", clientv3.WithCreatedNotify())
			require.True(t, (<-lent).Created)
			must(m.root.RoleAdd(ctx, "unrelated-to-"+user))
			m.put(t, "/lost", "before")
			require.Len(t, (<-lost).Events, 1, user)

			c.change(user)
			m.put(t, "/lost", "after")
			m.put(t, "/lent", "after")
			last := <-lost
			require.Empty(t, last.Events, user)
			require.ErrorContains(t, last.Err(), c.want.Error(), user)
			require.Equal(t, c.keepsTheRest, len((<-lent).Events) == 1, user)
		}
	})
}

func TestAnonymousWatchEndsWhenUsersBegin(t *testing.T) {
	t.Parallel()
	m := start(t, nil, server.Config{})
	watch := m.root.Watch(t.Context(), "k", clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)
	m.enableAuth(t)
	succeeds(t)(m.logIn(t, "root").Put(t.Context(), "k", "v"))
	last := <-watch
	require.ErrorContains(t, last.Err(), rpctypes.ErrUserEmpty.Error())
}
