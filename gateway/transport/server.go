package transport

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/tap"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Config of a Server. What is zero has the default that it names.
type Config struct {
	// Credentials make connections ready; nil takes them as they are. A connection that they
	// return is read and written by its socket if it implements syscall.Conn, once what HTTP/2
	// begins with has been read from it.
	Credentials credentials.TransportCredentials
	// HandshakeTimeout bounds the time until a client has said what HTTP/2 begins with: two
	// minutes.
	HandshakeTimeout time.Duration
	// Codec encodes messages: protobuf's.
	Codec encoding.CodecV2
	// Sharing decodes a request without a copy: it may keep parts of the message, to which
	// nobody writes again. It returns false, and leaves the request empty, where Codec should do
	// it. nil has none.
	Sharing func(message []byte, request any) bool
	// Short appends the encoding of an answer, or returns false where Codec should do it: it is
	// called while the connection waits, and is for what takes no more than MaxShort. nil has
	// none.
	Short func(b []byte, answer any) ([]byte, bool)
	// Tap sees each call when its header has come, on the goroutine that reads the connection:
	// it may not wait. Unary and Stream are around the handlers.
	Tap    tap.ServerInHandle
	Unary  grpc.UnaryServerInterceptor
	Stream grpc.StreamServerInterceptor
	// Repeatable reports whether the unary call with this answer has changed nothing. If the answer
	// finds no room, it is dropped and the call runs once more later. nil repeats no call.
	Repeatable func(answer any) bool
	// Stalled is told of each call that is reset because its client neither reads nor sends. It may
	// not wait, and may be nil.
	Stalled func(method string)
	// HTTP serves the requests that are not gRPC's. nil refuses them.
	HTTP http.Handler
	// MaxMessageBytes bounds what clients send: 4 MiB.
	MaxMessageBytes int
	// MaxStreams bounds the calls of a connection: 0 is no bound.
	MaxStreams uint32
	// KeepaliveMinTime is the least time between pings of a client: five minutes. Who has
	// been silent for KeepaliveInterval, two hours, is asked, and has KeepaliveTimeout, 20
	// seconds, to answer.
	KeepaliveMinTime, KeepaliveInterval, KeepaliveTimeout time.Duration
	// WriteTimeout is for how long a client may take nothing of what is sent to it, or leave a
	// request incomplete: a minute.
	WriteTimeout time.Duration
	// Workers is how many goroutines stay to serve calls; more are started as they are
	// needed.
	Workers int
	// Clock is for pings and time-outs of connections: the system's.
	Clock clock.Clock
}

func (c Config) withDefaults() Config {
	or(&c.HandshakeTimeout, 2*time.Minute)
	or(&c.MaxMessageBytes, 4<<20)
	or(&c.KeepaliveMinTime, 5*time.Minute)
	or(&c.KeepaliveInterval, 2*time.Hour)
	or(&c.KeepaliveTimeout, 20*time.Second)
	or(&c.WriteTimeout, time.Minute)
	if c.Codec == nil {
		c.Codec = defaultCodec()
	}
	if c.Clock == nil {
		c.Clock = clock.Real{}
	}
	if c.MaxStreams == math.MaxUint32 {
		c.MaxStreams = 0
	}
	return c
}

func or[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// Server serves gRPC. It has the methods of a grpc.Server that services and programs need.
type Server struct {
	// corkPatience is the constant of that name, except in tests.
	corkPatience time.Duration

	cfg Config
	// services and methods are what was registered. They do not change once Serve was called.
	services map[string]*service
	methods  map[string]*method
	// direct takes calls of some methods; see Direct.
	direct func([]*Call)
	// streamKey is gRPC's key for the transport's stream in a context.
	streamKey any
	// work is taken by who stays to serve calls.
	work chan *Call
	// ticks counts the time in tickLength, from 1 on.
	ticks      atomic.Uint32
	tickLength time.Duration

	inputs, outputs sync.Pool

	// handlers are running, accepting are the goroutines that may make connections.
	handlers, accepting sync.WaitGroup
	// stopping is closed when the server begins to stop, stopped when it has.
	stopping, stopped chan struct{}
	stopOnce          sync.Once
	begin             sync.Once

	// mu guards the fields below; nothing is taken after it.
	mu        sync.Mutex
	listeners map[net.Listener]struct{}
	conns     map[*conn]struct{}
	gone      sync.Cond // told when a connection has ended
	// cut says that connections are not waited for, ended that there are none any more.
	cut, ended bool
}

type service struct {
	info grpc.ServiceInfo
}

type method struct {
	name    string
	service any
	unary   *grpc.MethodDesc
	stream  *grpc.StreamDesc
	// direct says that Server.direct takes its calls.
	direct bool
}

// New returns a server without services. Stop ends it.
func New(cfg Config) *Server {
	cfg = cfg.withDefaults()
	s := &Server{
		corkPatience: corkPatience, cfg: cfg, services: map[string]*service{}, methods: map[string]*method{}, streamKey: findStreamKey(),
		work: make(chan *Call), stopping: make(chan struct{}), stopped: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{},
	}
	s.gone.L = &s.mu
	s.inputs.New = func() any { return new(inputBuffer) }
	s.outputs.New = func() any { return new(output) }
	s.tickLength = max(min(time.Second, cfg.KeepaliveTimeout/4, cfg.KeepaliveInterval/4, cfg.WriteTimeout/4), time.Millisecond)
	s.ticks.Store(1)
	return s
}

// inTicks returns how many ticks a time takes.
func (s *Server) inTicks(d time.Duration) uint32 {
	return uint32(min((d-1)/s.tickLength+1, math.MaxInt32))
}

// RegisterService implements grpc.ServiceRegistrar. It panics where a grpc.Server would end
// the process.
// REQUIRES: Serve was not called yet.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	if impl != nil && !reflect.TypeOf(impl).Implements(reflect.TypeOf(desc.HandlerType).Elem()) {
		panic(fmt.Sprintf("transport: %T does not implement %s", impl, desc.ServiceName))
	}
	if _, ok := s.services[desc.ServiceName]; ok {
		panic("transport: a service is registered twice: " + desc.ServiceName)
	}
	info := grpc.ServiceInfo{Metadata: desc.Metadata}
	for i := range desc.Methods {
		m := &desc.Methods[i]
		s.add(desc, impl, m.MethodName, m, nil)
		info.Methods = append(info.Methods, grpc.MethodInfo{Name: m.MethodName})
	}
	for i := range desc.Streams {
		m := &desc.Streams[i]
		s.add(desc, impl, m.StreamName, nil, m)
		info.Methods = append(info.Methods, grpc.MethodInfo{
			Name: m.StreamName, IsClientStream: m.ClientStreams, IsServerStream: m.ServerStreams,
		})
	}
	s.services[desc.ServiceName] = &service{info}
}

func (s *Server) add(desc *grpc.ServiceDesc, impl any, name string, unary *grpc.MethodDesc, stream *grpc.StreamDesc) {
	full := "/" + desc.ServiceName + "/" + name
	s.methods[full] = &method{name: full, service: impl, unary: unary, stream: stream}
}

// GetServiceInfo returns what was registered, by the names of the services.
func (s *Server) GetServiceInfo() map[string]grpc.ServiceInfo {
	all := make(map[string]grpc.ServiceInfo, len(s.services))
	for name, service := range s.services {
		all[name] = service.info
	}
	return all
}

// Serve serves the connections of a listener, and closes it at the end. It returns nil once
// the server has stopped, and grpc.ErrServerStopped if it had before.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	if s.isStopping() {
		s.mu.Unlock()
		_ = l.Close()
		return grpc.ErrServerStopped
	}
	s.listeners[l] = struct{}{}
	s.accepting.Add(1)
	s.mu.Unlock()
	s.begin.Do(func() {
		for range s.cfg.Workers {
			go s.serveWork()
		}
		go s.tick()
	})
	err := s.accept(l)
	_ = l.Close()
	s.mu.Lock()
	delete(s.listeners, l)
	s.mu.Unlock()
	s.accepting.Done()
	if s.isStopping() {
		<-s.stopped
		return nil
	}
	return err
}

func (s *Server) isStopping() bool {
	select {
	case <-s.stopping:
		return true
	default:
		return false
	}
}

// accept takes connections until the listener fails for good.
func (s *Server) accept(l net.Listener) error {
	const first, most = 5 * time.Millisecond, time.Second
	pause := first
	for {
		nc, err := l.Accept()
		if err == nil {
			pause = first
			s.accepting.Add(1)
			go s.serveConn(nc)
			continue
		}
		var passing interface{ Temporary() bool }
		if !errors.As(err, &passing) || !passing.Temporary() {
			return err
		}
		timer := s.cfg.Clock.NewTimer(pause)
		select {
		case <-timer.C():
		case <-s.stopping:
			timer.Stop()
			return nil
		}
		pause = min(2*pause, most)
	}
}

// serveConn makes a connection ready and serves it.
// REQUIRES: it is counted as accepting.
func (s *Server) serveConn(raw net.Conn) {
	accepted := sync.OnceFunc(s.accepting.Done)
	defer accepted()
	if s.isStopping() {
		_ = raw.Close()
		return
	}
	_ = raw.SetDeadline(now().Add(s.cfg.HandshakeTimeout))
	nc, info := raw, credentials.AuthInfo(nil)
	if s.cfg.Credentials != nil {
		var err error
		if nc, info, err = s.cfg.Credentials.ServerHandshake(raw); err != nil {
			if !errors.Is(err, credentials.ErrConnDispatched) {
				_ = raw.Close()
			}
			return
		}
	}
	c := s.newConn(nc, info)
	s.mu.Lock()
	s.conns[c] = struct{}{}
	cut := s.cut
	s.mu.Unlock()
	if cut {
		c.close(io.ErrClosedPipe)
	}
	c.serve(func() {
		_ = raw.SetDeadline(time.Time{})
		accepted()
	})
	s.mu.Lock()
	delete(s.conns, c)
	s.gone.Broadcast()
	s.mu.Unlock()
}

// start has calls served.
func (c *conn) start(ready []*Call) {
	direct := ready[:0]
	for _, s := range ready {
		switch {
		case s.request.http:
			go s.serveHTTP()
		case s.incoming != nil:
			go s.serveStream()
		case s.request.method.direct && s.body[0] == 0 && s.compressor == nil && !s.repeated:
			direct = append(direct, s)
		default:
			c.server.assign(s)
		}
	}
	if len(direct) > 0 {
		c.server.direct(direct)
	}
}

// assign has a goroutine serve a call of one message.
func (s *Server) assign(call *Call) {
	call.keep()
	select {
	case s.work <- call:
	default:
		go call.run()
	}
}

// stackLife is how many calls a worker serves before another takes its place: its stack is
// as large as the largest of them needed.
const stackLife = 1 << 16

func (s *Server) serveWork() {
	for range stackLife {
		select {
		case call := <-s.work:
			call.run()
		case <-s.stopped:
			return
		}
	}
	go s.serveWork()
}

// tick counts the time, and has all connections look at it.
func (s *Server) tick() {
	ticker := s.cfg.Clock.NewTicker(s.tickLength)
	defer ticker.Stop()
	var conns []*conn
	for {
		select {
		case <-s.stopped:
			return
		case <-ticker.C():
		}
		now := s.ticks.Add(1)
		s.mu.Lock()
		for c := range s.conns {
			conns = append(conns, c)
		}
		s.mu.Unlock()
		for _, c := range conns {
			c.tick(now)
		}
		clear(conns)
		conns = conns[:0]
	}
}

// Stop ends all connections, and returns when they have ended. Handlers may still run.
func (s *Server) Stop() { s.stop(false) }

// GracefulStop takes no more connections and calls, and returns when all that there are have
// been answered. Stop may end that.
func (s *Server) GracefulStop() { s.stop(true) }

func (s *Server) stop(graceful bool) {
	s.mu.Lock()
	s.stopOnce.Do(func() { close(s.stopping) })
	for l := range s.listeners {
		_ = l.Close()
	}
	s.cut = s.cut || !graceful
	s.mu.Unlock()
	if !graceful {
		s.closeAll()
	}
	s.accepting.Wait()
	s.mu.Lock()
	for c := range s.conns {
		if graceful {
			go c.drain()
		}
	}
	for len(s.conns) > 0 {
		s.gone.Wait()
	}
	if !s.ended {
		s.ended = true
		close(s.stopped)
	}
	s.mu.Unlock()
	if graceful {
		s.handlers.Wait()
	}
}

func (s *Server) closeAll() {
	s.mu.Lock()
	conns := make([]*conn, 0, len(s.conns))
	for c := range s.conns {
		conns = append(conns, c)
	}
	s.mu.Unlock()
	for _, c := range conns {
		go c.close(io.ErrClosedPipe) // That can take long where the client reads nothing.
	}
}
