@database
Feature: The database
  P5: the database is replicated and tolerates the loss of a data node. P6: it lives outside of Kubernetes. P11: the
  site's user comes only from the cluster's network and sees only its own schema, PHP's sessions, and the counters by
  which it waits for the disks. P12: what is configured survives a reboot. P14: no confirmed write is lost in any power
  cut.

  Rule: All members take part, and the data nodes hold replicas of each other

    @acceptance @P5
    Scenario: Every member of the cluster is connected
      When the management node is asked for the members
      Then every declared member is connected

    @acceptance @P5
    Scenario: The data nodes are replicas of each other
      When the management node is asked for the members
      Then as many data nodes as there are replicas form each node group
      And all data nodes run with one generation of the configuration

    @acceptance @P5
    Scenario: A data node that falls silent is missed as soon as declared
      Then all data nodes watch each other at the declared interval

    @acceptance @P5 @P11
    Scenario: The database is configured as declared
      Then a build would change nothing about the database

    @acceptance @P12
    Scenario: Every member starts with its machine
      Given the machines of the database
      Then the service of each of them runs, and starts at boot

    @acceptance @P6
    Scenario: The database's machines are no part of the Kubernetes cluster
      Given the machines of the database
      Then none of them is a node of the Kubernetes cluster

    @disruptive @P6
    Scenario: Load on Kubernetes is no load of the database
      When every processor of every worker is busy
      Then the database answers as fast as before

  Rule: Every table of the site is in the cluster, not on the one SQL node

    @acceptance @P5
    Scenario: The site's tables are replicated
      Then every table of the site is kept by the data nodes
      And all SQL nodes have the same views, triggers, routines and events

    @acceptance @P5
    Scenario: A table that is made later is replicated too
      Given a table that the site makes without naming an engine
      Then that table is kept by the data nodes

  Rule: The database gives no wrong answers

    @acceptance @P5
    Scenario: Ids do not fall after a failover
      Given a table that the site makes without naming an engine
      When rows are written to it through each SQL node in turn
      Then each row has a higher id than the one before
      And no SQL node reserves ids for later rows

    @acceptance @P5
    Scenario: The database can run the site's searches
      When a visitor searches the site
      Then no search of an active plugin or theme has failed for lack of an index

  Rule: What is written survives

    @disruptive @long @P5
    Scenario: Each data node in turn is stopped
      Given a table that the site makes without naming an engine
      When a row is written to it, and each data node in turn is stopped meanwhile
      Then the row was read back with every one of them stopped

    @drill @power_cut @P5 @P14
    Scenario: All machines of the database lose their power at once
      Given visitors and editors at work
      When the whole of the database loses its power
      Then the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @disruptive @P5
    Scenario: A backup taken while the database is at work restores into an empty cluster
      Given a row of the site that is older than the last global checkpoint
      When a backup is taken and restored into an empty cluster
      Then all tables of the site have the same rows and checksums there

  Rule: The site's user is bounded

    @acceptance @P11
    Scenario: The user may use its own schema and nothing else
      Then the site's user has exactly the grants on its own schema

    @acceptance @P11
    Scenario: The user is known from the cluster's network only
      Then the site's user is declared for the cluster's network and for nowhere else

    @acceptance @P11
    Scenario: The user is let in from the cluster's network
      When the site's user logs in from the cluster's network
      Then it is let in

    @acceptance @P11
    Scenario: The user is turned away from another network
      When the site's user logs in from the database's network
      Then it is turned away

    @acceptance @P11
    Scenario: The database's root logs in only from its own machine
      Then the database's root can log in from the SQL node itself only
