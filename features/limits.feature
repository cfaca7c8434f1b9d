@limits @drill
Feature: Single points of failure
  What visitors, editors and the Kubernetes API lose when a part fails that the baseline design has only one of: until
  it is back, or until another one has taken over where there are several. P1: masters are redundant, which takes three of
  them. P5: the database is replicated, behind an SQL node. P7: files persist, on one file server. P9: the site is public,
  through a connector.

  Background:
    Given visitors and editors at work

  Rule: The site does not need the Kubernetes API

    @P1 @power_cut @core
    Scenario: The Kubernetes API takes writes as soon as it has a majority of masters, and the site is up
      When the master that is not the API's endpoint loses its power
      Then the Kubernetes API is back as soon as a majority of the masters is there
      And visitors are served again within the time that the target's timers allow

    @P1 @power_cut
    Scenario: The Kubernetes API is back as soon as its endpoint is, and the site is up
      When the master that is the API's endpoint loses its power
      Then the Kubernetes API is back as soon as a majority of the masters is there
      And visitors are served again within the time that the target's timers allow

  Rule: The site needs its SQL node, and no data depend on it

    @P5 @core
    Scenario: The site is back as soon as an SQL node serves, and nothing is lost
      When the SQL node loses its power while it is in use
      Then visitors are served again as soon as the database is there
      And no acknowledged write is lost, doubled or changed

    @P5
    Scenario: Losing the management node leaves the site up
      When the power of "management node" is cut for 20 seconds
      Then visitors notice nothing

  Rule: Every replica needs the file server

    @P7 @power_cut @core
    Scenario: Losing the file server makes uploads wait and fails none
      Given the site's files on the file server
      When the file server loses its power for half a minute
      Then uploads wait for the file server, and none of them fails
      And no acknowledged write is lost, doubled or changed

  Rule: The public needs the connector, and the inside does not

    @P9 @power_cut @core
    Scenario: The public host is back as soon as a connector is, and the inside goes on
      When the connector of the tunnel loses its power
      Then the public host is there again as soon as a connector is
      And the virtual address is there throughout, unless it is on that machine with a page cache
