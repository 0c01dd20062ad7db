// An example pager for metawatch's critical alerts. It implements the three rules in docs/consumers.md.
// Copy it to an empty directory, and run this with Go 1.27 or later:
//
//	go mod init pager && go mod tidy
//	NATS_URL=nats://host1:4222,nats://host2:4222 NATS_USER=pager NATS_PASSWORD=… go run .
//
// In operator mode, set NATS_CREDS to a credentials file instead of the user and password.
// Use nats.go 1.54 or later, because one message with a malformed status header crashes older clients.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
)

// Call your paging service from these two functions.
func page(key, text string) { fmt.Println("PAGE    ", key, text) }
func endPage(key string)    { fmt.Println("all well", key) }

type alert struct {
	Check, Group, Peer, State, Severity, Summary string

	QuorumIncident string `json:"quorum_incident"`
}

func (a alert) about() string    { return a.Check + "/" + a.Group + "/" + cmp.Or(a.Peer, "_") }
func (a alert) isCritical() bool { return a.Severity == "critical" }

type group struct {
	Name      string
	Answering *int
	Quorum    int
}

type heartbeat struct {
	System, Status, Summary string

	Calm          bool
	Incidents     int
	Active        []alert
	Groups        []group
	Epoch         struct{ Heard int }
	SystemAliases []string             `json:"system_aliases"`
	IntervalMs    float64              `json:"interval_ms"`
	LeftOut       struct{ Groups int } `json:"left_out"`
}

func (h heartbeat) seesNoMember() bool {
	if h.LeftOut.Groups > 0 {
		return h.Epoch.Heard == 0
	}
	for _, group := range h.Groups {
		if group.Answering == nil || *group.Answering > 0 {
			return false
		}
	}
	return true
}

// A server or a site can stay down for days, so its alert must not hide a later outage of the others.
func (h heartbeat) reportsOutage() bool {
	for _, g := range h.Groups {
		counts := map[string]int{}
		for _, a := range h.Active {
			if a.isCritical() && a.Group == g.Name {
				counts[a.Check]++
			}
		}
		if counts["META_006"]+counts["META_101"] == 0 && counts["META_001"] < max(g.Quorum, 1) {
			return false
		}
	}
	return slices.ContainsFunc(h.Active, alert.isCritical)
}

type openPage struct {
	key      string
	listedAt float64
}

// system tracks the open alerts of one NATS system. All times are in seconds.
type system struct {
	// Counts ticks, so that a pause of this process does not look like missing heartbeats.
	now          float64
	pages        map[string]openPage
	quietKey     string
	heartbeatDue float64
	sightDue     float64
	interval     float64
	hadMetaGroup bool
}

func newSystem() *system {
	return &system{pages: map[string]openPage{}, heartbeatDue: 20, sightDue: math.Inf(1), interval: 3600}
}

func (s *system) onHeartbeat(name string, beat heartbeat) {
	// Extend the timeout only after two consecutive heartbeats report a longer interval.
	before := s.interval
	s.interval = min(3600, beat.IntervalMs/1000)
	s.heartbeatDue = s.now + max(20, 4*min(before, s.interval))
	s.hadMetaGroup = s.hadMetaGroup || len(beat.Groups) > 0
	isPaging := s.openPages(name, beat)
	if beat.seesNoMember() && !beat.reportsOutage() && (s.hadMetaGroup || beat.Epoch.Heard == 0) {
		s.sightDue = min(s.sightDue, s.now+60)
		return
	}
	s.sightDue = math.Inf(1)
	s.endPages(beat, isPaging)
}

// Rule 1: page for each critical alert that is not part of a lost quorum.
func (s *system) openPages(name string, beat heartbeat) (isPaging bool) {
	for _, a := range beat.Active {
		if !a.isCritical() || a.QuorumIncident != "" {
			continue
		}
		open, isOpen := s.pages[a.about()]
		if !isOpen {
			open.key = name + "/" + a.about()
			page(open.key, cmp.Or(a.Summary, beat.Summary))
		}
		s.pages[a.about()] = openPage{open.key, s.now}
		isPaging = true
	}
	return isPaging
}

// Rule 2: resolve an alert once it has been gone for 5 seconds, because another watcher may still list it.
func (s *system) endPages(beat heartbeat, isPaging bool) {
	isCalm := beat.Calm || beat.Status == "ok"
	listsAll := beat.Status == "alerting" && len(beat.Active) == beat.Incidents
	stillOpen, hasUndecided := map[string]bool{}, false
	for _, a := range beat.Active {
		stillOpen[a.about()] = true
		if a.State == "suspected" || a.QuorumIncident != "" {
			stillOpen["META_006/"+a.Group+"/_"], hasUndecided = true, true
		}
	}
	for about, open := range s.pages {
		if (isCalm || (listsAll && !stillOpen[about])) && s.now-open.listedAt > 5 {
			delete(s.pages, about)
			endPage(open.key)
		}
	}
	if s.quietKey != "" && (isCalm || isPaging || (listsAll && !hasUndecided) || !s.hadMetaGroup) {
		endPage(s.quietKey)
		s.quietKey = ""
	}
}

// Rule 3: page when monitoring stops.
func (s *system) tick(name string) {
	s.now++
	if s.now > min(s.heartbeatDue, s.sightDue) && s.quietKey == "" {
		why := "metawatch sees no meta group"
		if s.now > s.heartbeatDue {
			why = "no heartbeats from metawatch"
		}
		s.quietKey = name + "/quiet"
		page(s.quietKey, why+": nobody is watching")
	}
}

// route passes a heartbeat to its system. The empty ID is for a system whose ID is not known yet.
func route(systems map[string]*system, beat heartbeat) {
	name := beat.System
	if name == "" && len(systems) == 1 {
		for only := range systems {
			name = only
		}
	}
	found := newSystem()
	for _, id := range slices.Concat([]string{name}, beat.SystemAliases, []string{""}) {
		if known, ok := systems[id]; ok {
			found = known
			delete(systems, id)
			break
		}
	}
	if len(systems) < 64 {
		found.onHeartbeat(name, beat)
		systems[name] = found
	}
}

// listen delivers heartbeats until the client closes, which it does after two authentication errors.
func listen(messages chan *nats.Msg) error {
	closed := make(chan struct{})
	options := []nats.Option{
		nats.UserInfo(os.Getenv("NATS_USER"), os.Getenv("NATS_PASSWORD")),
		// With the default ping interval, the client would stay on a frozen server for minutes.
		nats.PingInterval(time.Second),
		nats.MaxReconnects(-1),
		nats.ClosedHandler(func(*nats.Conn) { close(closed) }),
	}
	if file := os.Getenv("NATS_CREDS"); file != "" {
		options = append(options, nats.UserCredentials(file))
	}
	client, err := nats.Connect(cmp.Or(os.Getenv("NATS_URL"), nats.DefaultURL), options...)
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := client.ChanSubscribe("metawatch.heartbeat", messages); err != nil {
		return err
	}
	fmt.Println("listening")
	<-closed
	return client.LastError()
}

func main() {
	messages := make(chan *nats.Msg, 1024)
	// Connect in the background, so that rule 3 pages even if no server is reachable.
	go func() {
		for {
			log.Println("waiting for a server:", listen(messages))
			time.Sleep(2 * time.Second)
		}
	}()
	systems, ticks := map[string]*system{"": newSystem()}, time.Tick(time.Second)
	for {
		select {
		case <-ticks:
			for name, s := range systems {
				s.tick(name)
			}
		case message := <-messages:
			var beat heartbeat
			if err := json.Unmarshal(message.Data, &beat); err != nil || beat.Active == nil {
				log.Printf("not a heartbeat: %.80q", message.Data)
				continue
			}
			route(systems, beat)
		}
	}
}
